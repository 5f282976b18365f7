# For Prometheus: where the peers are. `metrics: {prometheus: {}}` in the startup configuration shows their metrics at the entry
# point `traefik`. After `pontoon cluster init --monitoring-port 8082`, use that port. On Kubernetes see scrape-kubernetes.yaml.
scrape_configs:
  - job_name: pontoon
    static_configs:
      - targets: ["10.0.0.1:8080", "10.0.0.2:8080", "10.0.0.3:8080"]
