apiVersion: v2
name: platform
description: A chart with hooks, a claim, a LoadBalancer, webhooks and an APIService
version: 0.1.0
