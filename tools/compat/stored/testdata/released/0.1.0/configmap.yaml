# Set serviceCIDRs to the cluster's. docs/agent.md has every field.
apiVersion: v1
kind: ConfigMap
metadata:
  name: towtank-agent
  namespace: kube-system
  labels: {app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}
data:
  settings.yaml: |
    serviceCIDRs: [10.96.0.0/16]
    trafficMode: encap
    tunnelType: geneve
    proxyAll: false
    membership: local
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
