# Traefik's options, and Pontoon's extensions. Validate with `pontoon check /etc/pontoon/pontoon.yml`.
entryPoints:
  web: {address: ':80'}
  websecure: {address: ':443', http: {tls: {}}}

# Routers and services: /etc/pontoon/dynamic/*.yml, reloaded when they change.
providers:
  file: {directory: /etc/pontoon/dynamic, watch: true}

log: {level: INFO}
