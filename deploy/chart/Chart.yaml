apiVersion: v2
name: towtank
description: "A network plugin for Open vSwitch: Pods, Services, Egress and network policies"
type: application
version: 0.9.0
appVersion: "0.9.0"
kubeVersion: ">=1.31.0-0"
