# One peer that follows the containers of its engine. First build the image: see Dockerfile.
#
#   export DOCKER_GID=$(stat -c %g /var/run/docker.sock)
#   docker compose -f deploy/docker/one.yaml up -d
#   curl http://localhost:8000/    # the dashboard: http://localhost:8080/dashboard/
services:
  edge:
    image: ${PONTOON_IMAGE:-pontoon}
    restart: unless-stopped
    stop_grace_period: 30s  # requests under way end
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    group_add: ["${DOCKER_GID:-999}"]
    ports: ["8000:8000", "127.0.0.1:8080:8080"]
    volumes: ["${DOCKER_SOCKET:-/var/run/docker.sock}:/var/run/docker.sock:ro"]
    environment:
      TRAEFIK_ENTRYPOINTS_WEB_ADDRESS: ":8000"
      TRAEFIK_API_INSECURE: "true"  # the dashboard, without a password: for this machine, and for containers of this network
      TRAEFIK_PING: "true"
      TRAEFIK_PROVIDERS_DOCKER_EXPOSEDBYDEFAULT: "false"
      TRAEFIK_PROVIDERS_DOCKER_SUCCESSORTIMEOUT: 15s  # requests wait while a container is recreated

  sample:
    image: ${SAMPLE_IMAGE:-traefik/whoami}
    labels:
      traefik.enable: "true"
      traefik.http.routers.sample.rule: PathPrefix(`/`)
