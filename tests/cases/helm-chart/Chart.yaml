apiVersion: v2
name: demo
description: A Job. With web=true also a Deployment and an Ingress, which make the release fail.
version: 0.1.0
kubeVersion: ">=1.34.0-0"
