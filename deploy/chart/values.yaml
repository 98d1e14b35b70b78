image:
  # The registry that has the images towtank and towtank-ovs, such as registry.example/network.
  # Leave it empty if you loaded the images on the nodes.
  registry: ""
  # The tag of the images; see also ovs.tag. The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # The names of image pull Secrets in the kube-system namespace.
  pullSecrets: []

# The agents' settings; docs/reference/settings.md lists them all. Changing one restarts the agents.
settings:
  # If this is empty, the agents read the cluster's ServiceCIDR objects, which exist in Kubernetes 1.33 and later.
  serviceCIDRs: []
  trafficMode: encap
  tunnelType: geneve
  proxyAll: false
  membership: local
  networkPolicy: enforce
  # Add transportInterface: eth1 for a second NIC, or noSNAT: true for routable Pods; see docs/reference/nodes.md.
  # Add flowLog: dropped or flowLog: all to have the agents log connections as JSON lines.
  # Add resolvers or minDomainTTL to tune rules with domainNames; see docs/plugin/policies.md.
  # Add encryption (preferred or required) and clusterCIDRs for WireGuard between nodes; see docs/plugin/encryption.md.

# The API server's own address, which agents can reach without a Service. Required with settings.proxyAll.
apiServer:
  host: ""
  port: 6443

cni:
  binDir: /opt/cni/bin
  confDir: /etc/cni/net.d
  # CNI plugins to run after Towtank's, such as {type: bandwidth, capabilities: {bandwidth: true}}.
  plugins: []

# Level 2 also logs denied connections and retries. Level 6 also logs every API request.
logLevel: 0

agent:
  # How long an upgrade waits after a new agent is ready, before it replaces the next one. The default is 30 with
  # settings.proxyAll, because a load balancer may then check the agents' health ports, and otherwise 0. See "Behind a
  # load balancer" in docs/plugin/upgrade.md.
  minReadySeconds: null
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  # Further labels that a node must have, besides kubernetes.io/os: linux. A node without an agent cannot run Pods.
  nodeSelector: {}
  affinity: {}
  # By default, the agents tolerate every taint. With a list, they tolerate its taints, that of a control-plane node,
  # and those of a node that is not initialized or not ready yet. To leave nodes out, use nodeSelector or affinity.
  tolerations: []
  podLabels: {}
  podAnnotations: {}

controller:
  replicas: 2
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  # These work as for the agent. By default, the controller tolerates the taint of control-plane nodes, and leaves a
  # node that is unreachable after 10 s, or not ready after 30 s. A list of your own replaces the last two tolerations,
  # and Kubernetes then waits 300 s.
  nodeSelector: {}
  affinity: {}
  tolerations: []
  podLabels: {}
  podAnnotations: {}

ovs:
  # Set this to false if the nodes already run Open vSwitch.
  enabled: true
  # Where Open vSwitch forwards packets: "system" in the kernel, or "netdev" in userspace.
  datapath: system
  # With netdev, the interface that has the node's static address, such as eth0. It is put on a bridge, which tunnels
  # need in userspace; see "The userspace datapath" in docs/reference/nodes.md.
  bridgedUplink: ""
  # The tag of the image towtank-ovs. If empty, an installation uses image.tag, and an upgrade keeps the installed tag.
  # Set it with Argo CD, which cannot see the installed tag.
  tag: ""
  # OnDelete replaces a Pod only when you delete it. RollingUpdate replaces the Pods one node at a time.
  updateStrategy: OnDelete
  resources:
    requests: {cpu: 200m, memory: 128Mi}
  # These work as for the agent. Open vSwitch must run on every node that has an agent.
  nodeSelector: {}
  affinity: {}
  tolerations: []
  podLabels: {}
  podAnnotations: {}

crds:
  # Installs the custom resource definitions of crd.antrea.io. They are kept when you uninstall the chart.
  # Set this to false if something else manages them.
  enabled: true

admissionPolicy:
  # Installs a ValidatingAdmissionPolicy that lets each agent's token make only the changes that its own node needs.
  # The policy refuses tokens that are not bound to a Pod.
  enabled: true

monitoring:
  # Serves the agents' metrics on port 10352 of all the node's addresses, instead of only on loopback.
  enabled: false
  # If monitoring is enabled, creates a PodMonitor and a PrometheusRule for the Prometheus Operator.
  operator: true
  # If monitoring is enabled, creates a ConfigMap with a Grafana dashboard and the label grafana_dashboard.
  dashboard: true
  # Labels to add to those objects, so that your Prometheus selects them.
  labels: {}

# Only for helm template: renders templates/uninstall.yaml; see "Uninstall" in docs/plugin/install.md.
uninstall: false
