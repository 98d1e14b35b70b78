package migration

// A rule says what happens to one key of Antrea's configuration under Towtank.
type rule struct {
	// usual is the value that needs no action, which is normally Antrea's default. An empty value never needs any.
	usual string
	// setting is the Towtank setting that takes the value. convert, if set, changes the value's form first.
	setting string
	convert func(value any) any
	// loss describes the consequence, and the remedy if there is one, for a key without a setting.
	loss string
	// withoutProxy is set for a key that Antrea ignores while its proxy is on.
	withoutProxy bool
	// withProxy is set for a key that Antrea ignores while its proxy is off.
	withProxy bool
}

// rules has the keys of antrea-agent.conf and antrea-controller.conf, as dotted paths.
var rules = map[string]rule{
	"trafficEncapMode":  {usual: "encap", setting: "trafficMode", convert: oneOf("noEncap", "hybrid")},
	"tunnelType":        {usual: "geneve", setting: "tunnelType"},
	"defaultMTU":        {usual: "0", setting: "mtu"},
	"serviceCIDR":       {setting: "serviceCIDRs", convert: asList, withoutProxy: true},
	"serviceCIDRv6":     {setting: "serviceCIDRs", convert: asList, withoutProxy: true},
	"dnsServerOverride": {setting: "resolvers", convert: asResolvers},
	"fqdnCacheMinTTL":   {usual: "0", setting: "minDomainTTL", convert: asSeconds},

	"egress.exceptCIDRs":         {setting: "exceptCIDRs"},
	"egress.maxEgressIPsPerNode": {usual: "255", setting: "maxEgressIPsPerNode", convert: asAddressLimit},

	"antreaProxy.proxyAll":                {usual: "false", setting: "proxyAll", withProxy: true},
	nodePortAddressesKey:                  {setting: "nodePortAddresses"},
	"antreaProxy.skipServices":            {setting: "skipServices"},
	"antreaProxy.serviceProxyName":        {setting: "serviceProxyName"},
	"antreaProxy.proxyLoadBalancerIPs":    {usual: "true", setting: "proxyLoadBalancerIPs"},
	"antreaProxy.defaultLoadBalancerMode": {usual: "nat", setting: "loadBalancerMode", convert: oneOf("dsr")},

	"transportInterface": {setting: "transportInterface"},
	"noSNAT":             {usual: "false", setting: "noSNAT"},

	"kubeAPIServerOverride": {loss: "set the chart values apiServer.host and apiServer.port, or the variables " +
		"KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT of the agent"},
	"nodeIPAM.enableNodeIPAM": {usual: "false", loss: "without NodeIPAM, new nodes get no Pod CIDR; " +
		"run kube-controller-manager with --allocate-node-cidrs and --cluster-cidr"},
	"transportInterfaceCIDRs": {loss: "name the interface in the setting transportInterface"},

	"ovsBridge":   {usual: "br-int", loss: "pass the name to the agent's flag --bridge"},
	"ovsRunDir":   {usual: "/var/run/openvswitch", loss: "point the agent's volume ovs-run at the sockets of OVS"},
	"clusterPort": {usual: "10351", loss: "pass the port to the agent's flag --gossip-port"},
	"tunnelPort":  {usual: "0", loss: "tunnels use the UDP port 6081 for Geneve, and 4789 for VXLAN"},
	"nodeType":    {usual: "k8sNode", loss: "Towtank runs only on Kubernetes nodes"},

	"hostNetworkMode":             {usual: "iptables", loss: "Towtank does not remove Antrea's nftables rules"},
	"tunnelCsum":                  unsupported("a setting for UDP checksums on tunnels"),
	"disableTXChecksumOffload":    unsupported("a setting for checksum offload"),
	"snatFullyRandomPorts":        unsupported("fully random source ports"),
	"egress.snatFullyRandomPorts": unsupported("fully random source ports"),
	"enableBridgingMode":          unsupported("bridged Pods (FlexibleIPAM)"),
	"nodePortLocal.enable":        unsupported("NodePortLocal"),
	"multicast.enable":            unsupported("multicast"),
	"flowExporter.enable":         unsupported("a flow exporter; see the setting flowLog"),
	"secondaryNetwork.ovsBridges": unsupported("Antrea's secondary networks"),

	"multicluster.enable":                       unsupported("Antrea Multi-cluster"),
	"multicluster.enableGateway":                unsupported("Antrea Multi-cluster"),
	"multicluster.enablePodToPodConnectivity":   unsupported("Antrea Multi-cluster"),
	"multicluster.enableStretchedNetworkPolicy": unsupported("Antrea Multi-cluster"),

	"antreaProxy.enable": alwaysOn("load-balances the Service traffic of Pods"),

	"antreaProxy.disableServiceHealthCheckServer":     unsupported("a setting that turns health checks off"),
	"antreaProxy.serviceHealthCheckServerBindAddress": {usual: "0.0.0.0:10256", loss: "the agent listens on :10256"},

	"featureGates.AntreaProxy":             alwaysOn("load-balances the Service traffic of Pods"),
	"featureGates.Egress":                  alwaysOn("applies Egresses"),
	"featureGates.ServiceExternalIP":       alwaysOn("gives annotated Services addresses from pools"),
	"featureGates.AllAlpha":                unsupported("most alpha features, such as BGP and TrafficControl"),
	"featureGates.AntreaIPAM":              unsupported("IPPools for bridged Pods or secondary interfaces"),
	"featureGates.BGPPolicy":               unsupported("BGP, so routers lose the routes of BGPPolicies"),
	"featureGates.ExternalNode":            unsupported("agents outside the cluster"),
	"featureGates.FlowExporter":            unsupported("a flow exporter; see the setting flowLog"),
	"featureGates.L7FlowExporter":          unsupported("a flow exporter; see the setting flowLog"),
	"featureGates.L7NetworkPolicy":         unsupported("layer 7 policies"),
	"featureGates.Multicluster":            unsupported("Antrea Multi-cluster"),
	"featureGates.NodeLatencyMonitor":      unsupported("a latency monitor"),
	"featureGates.NodeNetworkPolicy":       unsupported("policies for nodes"),
	"featureGates.PacketCapture":           unsupported("the resource PacketCapture"),
	"featureGates.SecondaryNetwork":        unsupported("Antrea's secondary networks"),
	"featureGates.SupportBundleCollection": unsupported("the resource SupportBundleCollection; see towtank bundle"),
	"featureGates.TrafficControl":          unsupported("TrafficControl"),
}

// policyOnlyMode is the trafficEncapMode in which Antrea is chained behind another network plugin.
const policyOnlyMode = "networkPolicyOnly"

const policyOnlyObstacle = "this cluster cannot migrate, so do not install Towtank: another plugin provides the Pod " +
	"network, and Towtank has no mode that leaves the routing of Pods to another plugin"

func unsupported(feature string) rule {
	return rule{usual: "false", loss: "Towtank does not have " + feature}
}

func alwaysOn(behaviour string) rule { return rule{usual: "true", loss: "Towtank always " + behaviour} }

// ignoredKeys need no action, whatever their values are. An entry also covers the keys below it that have no rule.
var ignoredKeys = []string{
	// These configure only Antrea's own processes.
	"apiPort", "antreaClientConnection", "auditLogging", "clientCAFile", "clientConnection", "cniSocket",
	"enablePrometheusMetrics", "hostNetworkAcceleration", "hostProcPathPrefix", "legacyCRDMirroring", "memberlist",
	"packetInRate", "selfSignedCert", "tlsCipherSuites", "tlsMinVersion",
	// The agent takes these from the bridge.
	"hostGateway", "ovsDatapathType",
	// These tune a feature that is reported where it is turned on.
	"activeFlowExportTimeout", "externalNode", "flowCollectorAddr", "flowExporter", "flowPollInterval",
	"idleFlowExportTimeout", "multicast", "multicastInterfaces", "multicluster", "nodeIPAM", "nodePortLocal",
	"nplPortRange", "podCIDRs",
	// The function antrea.Protections reports encryption.
	"enableIPSecTunnel", "ipsec", "ipsecCSRSigner", "trafficEncryptionMode", "wireGuard",
	// Antrea's default depends on its version, and matters only with VLANs. The migration guide explains it.
	"egress.uniqueMACForSubInterfaces",
}

// ignoredGates are the feature gates that need no action.
var ignoredGates = []string{
	// Towtank has these features.
	"CleanupStaleUDPSvcConntrack", "ClusterNetworkPolicy", "EgressSeparateSubnet", "EgressTrafficShaping",
	"EndpointSlice", "LoadBalancerModeDSR", "PreferSameTrafficDistribution", "ServiceTrafficDistribution",
	"TopologyAwareHints",
	// These take effect only through a key or a policy that is reported.
	"AdminNetworkPolicy", "AllBeta", "AntreaNodeConfig", "AntreaPolicy", "IPsecCertAuth", "Multicast",
	"NFTablesHostNetworkMode", "NodeIPAM", "NodePortLocal",
	// These diagnostic tools are on in every installation.
	"NetworkPolicyStats", "Traceflow",
}
