# The startup configuration. `pontoon check` validates it, and `pontoon reload` applies a change.
# For certificates from Let's Encrypt and a redirect to HTTPS, remove each "#https " below, and enter your email address.
entryPoints:
  web:
    address: ":80"
    http:
      aliasHeadersStrategy: keep  # `delete` if a server reads X_User as X-User, as PHP and CGI do
#https       # A router with `entryPoints: [web]` is not redirected.
#https       redirections: {entryPoint: {to: websecure, priority: 1}}
  websecure:
    address: ":443"
#https     asDefault: true
    http:
      aliasHeadersStrategy: keep  # `delete` if a server reads X_User as X-User, as PHP and CGI do
      tls:
        options: default
#https         certResolver: letsencrypt

#https certificatesResolvers:
#https   letsencrypt:
#https     acme:
#https       email: "you@example.com"
#https       tlsChallenge: {}

# Routers and services. Changes apply without a restart.
providers:
  file: {directory: /etc/pontoon/dynamic, watch: true}

log: {level: INFO}

cluster:
  dataDir: /var/lib/pontoon  # keeps the certificates and the last valid routes
