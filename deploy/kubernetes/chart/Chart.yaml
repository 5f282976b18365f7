apiVersion: v2
name: pontoon
description: A highly available reverse proxy and load balancer, with the values of Traefik's chart
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.30.0-0"
keywords: [ingress, proxy, traefik, gateway-api]
