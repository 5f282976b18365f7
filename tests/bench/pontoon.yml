# Template for proxybench.py: a full peer alone, with routing and metrics on.
entryPoints:
  web:
    address: "127.0.0.1:{http}"
  secure:
    address: "127.0.0.1:{https}"
  clear:
    address: "127.0.0.1:{h2c}"
  traefik:
    address: "127.0.0.1:0"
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
    secure:
      entryPoints: [secure]
      rule: "PathPrefix(`/`)"
      service: backend
      tls: {}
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
