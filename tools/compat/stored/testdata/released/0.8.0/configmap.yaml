# Source: towtank/templates/agent.yaml
# docs/reference/settings.md has every field.
apiVersion: v1
kind: ConfigMap
metadata:
  name: towtank-agent
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
data:
  settings.yaml: |
    assignBySubnet: true
    defaults: "0.8"
    extendAffinity: true
    failback: false
    flowLog: all
    membership: local
    networkPolicy: enforce
    proxyAll: true
    releaseOutOfService: true
    releaseUnhealthy: true
    serviceCIDRs: []
    trafficMode: encap
    tunnelType: geneve
  10-towtank.conflist: |
    {
      "cniVersion": "1.0.0",
      "cniVersions": ["1.0.0", "1.1.0"],
      "name": "towtank",
      "plugins": [
        {"type": "towtank-cni"},
        {"type": "portmap", "capabilities": {"portMappings": true}}
      ]
    }
