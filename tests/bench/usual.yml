# Template for proxybench.py: what installations usually have. Hosts, two servers, the API, an access log and some middlewares.
entryPoints:
  web: {address: "127.0.0.1:{http}"}
  secure: {address: "127.0.0.1:{https}"}
  clear: {address: "127.0.0.1:{h2c}"}
  traefik: {address: "127.0.0.1:0"}
api: {insecure: true}
accessLog:
  filePath: "{dir}/../usual.log"  # not in the folder that the file provider watches
providers:
  file: {filename: "{dir}/config.yml"}
http:
  routers:
    plain:
      entryPoints: [web, clear]
      rule: "Host(`localhost`) || Host(`127.0.0.1`)"
      service: backend
      middlewares: [ban, limit, strip]
    secure:
      entryPoints: [secure]
      rule: "(Host(`localhost`) || Host(`127.0.0.1`)) && PathPrefix(`/`)"
      service: backend
      middlewares: [known, compress]
      tls: {}
  middlewares:
    ban: {ban: {status: ["401"]}}
    limit: {rateLimit: {average: 10000000, burst: 10000000}}
    strip: {stripPrefix: {prefixes: [/api]}}
    known: {ipAllowList: {sourceRange: [127.0.0.0/8]}}
    compress: {compress: {}}
  services:
    backend:
      loadBalancer:
        servers:
          - url: "http://127.0.0.1:{backend}"
          - url: "http://localhost:{backend}"
tls:
  certificates:
    - {certFile: "{cert}", keyFile: "{key}"}
