# The startup configuration. `pontoon check` validates it, and `pontoon reload` applies a change.
# For certificates from Let's Encrypt and a redirect to HTTPS, remove each "#https " below, and enter your email address.
entryPoints:
  web:
    address: ":80"
    http:
      aliasHeadersStrategy: keep  # `delete` if a server reads X_User as X-User, as PHP and CGI do
#https       # A router with `entryPoints: [web]` is not redirected.
#https       redirections:
#https         entryPoint:
#https           to: websecure
#https           priority: 1
  websecure:
    address: ":443"
#https     asDefault: true
    http:
      aliasHeadersStrategy: keep  # `delete` if a server reads X_User as X-User, as PHP and CGI do
      tls:
        options: default
#https         certResolver: letsencrypt
  traefik:
    # The dashboard and the API, for this machine only. Choose another port if one of your servers uses this one.
    address: "127.0.0.1:8080"
    http:
      aliasHeadersStrategy: keep

certificatesResolvers:
  local:
    localCA: {}  # for LAN names and private addresses; clients must trust `pontoon certificate root`
#https   letsencrypt:
#https     acme:
#https       email: "you@example.com"
#https       keyType: EC256
#https       tlsChallenge: {}
#https       httpChallenge:  # also passes a CDN or tunnel that terminates TLS
#https         entryPoint: web

api:
  insecure: true  # http://127.0.0.1:8080/dashboard/ needs no password
  writable: true  # a change needs a token: `pontoon token create NAME --role write`

providers:
  # Routers and services. Changes apply without a restart.
  file:
    directory: /etc/pontoon/dynamic

log:
  level: INFO

cluster:
  dataDir: /var/lib/pontoon  # keeps the certificates and the last valid routes
