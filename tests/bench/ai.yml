# Template for proxybench.py: the AI gateway, with metrics on. With BUDGET in the environment each call needs a key and is charged.
entryPoints:
  web: {address: "127.0.0.1:{http}"}
  secure: {address: "127.0.0.1:{https}"}
  clear: {address: "127.0.0.1:{h2c}"}
  traefik: {address: "127.0.0.1:0"}
metrics:
  prometheus: {addRoutersLabels: true}
providers:
  file: {filename: "{dir}/config.yml"}
http:
  routers:
    models:
      entryPoints: [web]
      rule: "PathPrefix(`/`) && Method(`POST`)"
      service: models
      # {{ if env "BUDGET" }}
      middlewares: [keys]
      # {{ end }}
    rest: {entryPoints: [web], rule: "PathPrefix(`/`)", service: backend}
  middlewares:
    keys:
      plugin:
        api-key:
          keys:
            - name: bench
              sha256: 1b32c28cb38c05480eccc1bd60ff97029b57a05c96718b96dad7e9d84894f549  # of `bench`
              quota: {totalTokenLimit: {limit: 1000000000000}}
  services:
    backend: {loadBalancer: {servers: [{url: "http://127.0.0.1:{backend}"}]}}
    models:
      ai:
        targets:
          - {model: whole, baseUrl: "http://127.0.0.1:{backend}/whole", token: provider-key, price: {input: 1, output: 4}}
          - {model: stream, baseUrl: "http://127.0.0.1:{backend}/stream", token: provider-key, price: {input: 1, output: 4}}
          - {model: burst, baseUrl: "http://127.0.0.1:{backend}/burst", token: provider-key, price: {input: 1, output: 4}}
          - {model: hold, baseUrl: "http://127.0.0.1:{backend}/hold", token: provider-key, price: {input: 1, output: 4}}
