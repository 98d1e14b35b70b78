admissionPolicy:
  enabled: true
agent:
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
apiServer:
  host: 192.0.2.10
  port: 6443
cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d
  plugins: []
controller:
  replicas: 2
  resources:
    requests:
      cpu: 10m
      memory: 32Mi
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
  bridgedUplink: ""
  datapath: system
  enabled: true
  resources:
    requests:
      cpu: 200m
      memory: 128Mi
  tag: ""
  updateStrategy: OnDelete
settings:
  defaults: "0.6"
  failback: true
  flowLog: all
  membership: local
  networkPolicy: enforce
  proxyAll: true
  releaseOutOfService: true
  serviceCIDRs: []
  strictEgress: false
  trafficMode: encap
  tunnelType: geneve
