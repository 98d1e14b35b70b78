apiVersion: v2
name: shop
description: A web server, and a database that only it may reach
version: 0.1.0
