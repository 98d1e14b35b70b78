apiVersion: v2
name: web
description: A web server with two replicas
version: 0.1.0
