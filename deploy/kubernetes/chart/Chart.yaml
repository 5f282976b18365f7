apiVersion: v2
name: pontoon
description: An edge proxy that stays up, with the values of Traefik's chart
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.30.0-0"
keywords: [ingress, proxy, traefik, gateway-api]
