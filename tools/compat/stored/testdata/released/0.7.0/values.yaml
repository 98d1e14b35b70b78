admissionPolicy:
  enabled: true
agent:
  affinity: {}
  nodeSelector: {}
  podAnnotations: {}
  podLabels: {}
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
  tolerations: []
apiServer:
  host: 192.0.2.10
  port: 6443
cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d
  plugins: []
controller:
  affinity: {}
  nodeSelector: {}
  podAnnotations: {}
  podLabels: {}
  replicas: 2
  resources:
    requests:
      cpu: 10m
      memory: 32Mi
  tolerations: []
crds:
  enabled: true
image:
  pullPolicy: IfNotPresent
  pullSecrets: []
  registry: ""
  tag: ""
logLevel: 0
monitoring:
  dashboard: true
  enabled: false
  labels: {}
  operator: true
ovs:
  affinity: {}
  bridgedUplink: ""
  datapath: system
  enabled: true
  nodeSelector: {}
  podAnnotations: {}
  podLabels: {}
  resources:
    requests:
      cpu: 200m
      memory: 128Mi
  tag: ""
  tolerations: []
  updateStrategy: OnDelete
settings:
  assignBySubnet: false
  defaults: "0.7"
  extendAffinity: false
  flowLog: all
  membership: local
  networkPolicy: enforce
  proxyAll: true
  releaseOutOfService: false
  releaseUnhealthy: false
  serviceCIDRs: []
  trafficMode: encap
  tunnelType: geneve
uninstall: false
