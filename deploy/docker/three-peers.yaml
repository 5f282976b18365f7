# Three peers on one engine, to see what a cluster does: each serves what the labels say, and one may be lost. On three
# machines each has an engine of its own; for that, see three-hosts.yaml. First build the image: see Dockerfile.
#
#   docker run --rm pontoon cluster secret > deploy/docker/cluster.secret
#   chmod 644 deploy/docker/cluster.secret     # the peers are not root
#   export DOCKER_GID=$(stat -c %g /var/run/docker.sock)
#   docker compose -f deploy/docker/three-peers.yaml up -d
#   curl http://localhost:8001/ ; curl http://localhost:8002/ ; curl http://localhost:8003/
#   docker compose -f deploy/docker/three-peers.yaml kill edge1    # the others go on
#   docker compose -f deploy/docker/three-peers.yaml exec edge2 pontoon cluster status    # or http://localhost:8082/dashboard/
x-peer: &peer
  image: ${PONTOON_IMAGE:-pontoon}
  restart: unless-stopped
  stop_grace_period: 30s  # a peer serves on until others know that it goes
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  group_add: ["${DOCKER_GID:-999}"]
  secrets: [cluster]

x-options: &options
  TRAEFIK_ENTRYPOINTS_WEB_ADDRESS: ":8000"
  TRAEFIK_API_INSECURE: "true"  # the dashboard, without a password: for this machine, and for containers of this network
  TRAEFIK_PING: "true"
  TRAEFIK_PROVIDERS_DOCKER_EXPOSEDBYDEFAULT: "false"
  TRAEFIK_PROVIDERS_DOCKER_SUCCESSORTIMEOUT: 15s  # requests wait while a container is recreated
  TRAEFIK_CLUSTER_DATADIR: /data
  TRAEFIK_CLUSTER_SECRETFILE: /run/secrets/cluster
  TRAEFIK_CLUSTER_INITIALPEERS_EDGE1: edge1:7300
  TRAEFIK_CLUSTER_INITIALPEERS_EDGE2: edge2:7300
  TRAEFIK_CLUSTER_INITIALPEERS_EDGE3: edge3:7300

services:
  edge1:
    <<: *peer
    ports: ["8001:8000", "127.0.0.1:8081:8080"]
    volumes: ["edge1:/data", "${DOCKER_SOCKET:-/var/run/docker.sock}:/var/run/docker.sock:ro"]
    environment: {<<: *options, TRAEFIK_CLUSTER_NAME: edge1, TRAEFIK_CLUSTER_ADVERTISE: "edge1:7300"}
  edge2:
    <<: *peer
    ports: ["8002:8000", "127.0.0.1:8082:8080"]
    volumes: ["edge2:/data", "${DOCKER_SOCKET:-/var/run/docker.sock}:/var/run/docker.sock:ro"]
    environment: {<<: *options, TRAEFIK_CLUSTER_NAME: edge2, TRAEFIK_CLUSTER_ADVERTISE: "edge2:7300"}
  edge3:
    <<: *peer
    ports: ["8003:8000", "127.0.0.1:8083:8080"]
    volumes: ["edge3:/data", "${DOCKER_SOCKET:-/var/run/docker.sock}:/var/run/docker.sock:ro"]
    environment: {<<: *options, TRAEFIK_CLUSTER_NAME: edge3, TRAEFIK_CLUSTER_ADVERTISE: "edge3:7300"}

  sample:
    image: ${SAMPLE_IMAGE:-traefik/whoami}
    labels:
      traefik.enable: "true"
      traefik.http.routers.sample.rule: PathPrefix(`/`)

volumes:
  edge1:
  edge2:
  edge3:

secrets:
  cluster:
    file: ./cluster.secret
