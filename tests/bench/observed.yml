# Template for proxybench.py: as pontoon.yml, and with an access log and three header middlewares for each request.
entryPoints:
  web:
    address: "127.0.0.1:{http}"
  secure:
    address: "127.0.0.1:{https}"
  clear:
    address: "127.0.0.1:{h2c}"
  traefik:
    address: "127.0.0.1:0"
accessLog:
  filePath: "{dir}/../access.log"  # not in the folder that the file provider watches
  format: json
metrics:
  prometheus:
    addRoutersLabels: true
providers:
  file:
    filename: "{dir}/config.yml"
http:
  routers:
    plain:
      entryPoints: [web, clear]
      rule: "PathPrefix(`/`)"
      service: backend
      middlewares: [to-server, to-client, security]
    secure:
      entryPoints: [secure]
      rule: "PathPrefix(`/`)"
      service: backend
      middlewares: [to-server, to-client, security]
      tls: {}
  middlewares:
    to-server:
      headers:
        customRequestHeaders:
          X-Tenant: "blue"
          X-Debug: ""
    to-client:
      headers:
        customResponseHeaders:
          X-Served-By: "edge"
          X-Powered-By: ""
    security:
      headers:
        frameDeny: true
        contentTypeNosniff: true
        referrerPolicy: "no-referrer"
  services:
    backend:
      loadBalancer:
        servers:
          - url: "http://127.0.0.1:{backend}"
tls:
  options:
    default:
      curvePreferences: [X25519]
  stores:
    default:
      defaultCertificate:
        certFile: "{cert}"
        keyFile: "{key}"
