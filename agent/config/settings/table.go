package settings

import (
	"time"

	"towtank/agent/config"
	"towtank/datapath/modes"
)

// The sections of docs/reference/settings.md that list settings.
const (
	topicPods     = "Pod traffic"
	topicPolicies = "Policies and connection records"
	topicServices = "Services"
	topicEgress   = "Egress"
	topicNode     = "The node"
)

// Table describes every setting. The scenario options, the tools' reports, the chart's schema and the tables in the
// manual all come from it. After a change, rewrite the schema and the manual:
//
//	go test ./agent/config/settings -update
var Table = []Setting{
	{
		Name:       "trafficMode",
		Field:      func(s *config.Settings) any { return &s.TrafficMode },
		Type:       choice(config.Encap, config.NoEncap, config.Hybrid),
		Default:    config.Encap,
		Example:    "hybrid",
		Option:     "traffic",
		Simulation: Simulated,
		Topic:      topicPods,
		Description: "When to tunnel Pod traffic between nodes: always (`encap`), never (`noEncap`), or only " +
			"between subnets (`hybrid`).",
	},
	{
		Name:        "tunnelType",
		Field:       func(s *config.Settings) any { return &s.TunnelType },
		Type:        choice(modes.TunnelGeneve, modes.TunnelVXLAN),
		Default:     modes.TunnelGeneve,
		Example:     "vxlan",
		Option:      "tunnel",
		Simulation:  Simulated,
		Topic:       topicPods,
		Description: "`geneve` or `vxlan`.",
	},
	{
		Name:        "transportInterface",
		Field:       func(s *config.Settings) any { return &s.TransportInterface },
		Type:        text("the name of one interface", `^[^/:,*+ ]{0,15}$`),
		Example:     "eth1",
		Simulation:  ScenariosOnly,
		Assumption:  "nodes reach each other at their InternalIPs",
		Topic:       topicPods,
		DefaultText: "the interface with the Node's InternalIP",
		Description: "The name of the [interface for traffic between " +
			"nodes](nodes.md#a-second-interface-for-pod-traffic).",
	},
	{
		Name:       "noSNAT",
		Field:      func(s *config.Settings) any { return &s.NoSNAT },
		Type:       Type{Kind: Bool},
		Simulation: Simulated,
		Topic:      topicPods,
		Description: "Pods without an Egress [leave the cluster with their own address](nodes.md#routable-pods). " +
			"It needs `trafficMode` `noEncap` or `hybrid`.",
	},
	{
		Name:        "mtu",
		Field:       func(s *config.Settings) any { return &s.MTU },
		Type:        number(1280, 65535),
		Example:     "1400",
		Simulation:  NotSimulated,
		Assumption:  "Pods get the MTU that fits a network card of 1500 bytes",
		Topic:       topicPods,
		DefaultText: "computed",
		Description: "The MTU of Pods, from 1280 to 65535. The default is the MTU of the node's interface, minus " +
			"50 for IPv4 tunnels or 70 for IPv6 tunnels.",
	},
	{
		Name:       "encryption",
		Field:      func(s *config.Settings) any { return &s.Encryption },
		Type:       choice(config.EncryptionOff, config.EncryptionPreferred, config.EncryptionRequired),
		Default:    config.EncryptionOff,
		Example:    "preferred",
		Simulation: ScenariosOnly,
		Assumption: "WireGuard carries the tunnels between all nodes",
		Topic:      topicPods,
		Description: "`preferred` or `required` runs the tunnels inside WireGuard. Change it [one step at a " +
			"time](../plugin/encryption.md#changing-the-setting).",
	},
	{
		Name:       "clusterCIDRs",
		Field:      func(s *config.Settings) any { return &s.ClusterCIDRs },
		Type:       Type{Kind: Networks},
		Example:    "[10.244.0.0/16]",
		Simulation: ScenariosOnly,
		Assumption: "every Pod has an address in the cluster's networks",
		Topic:      topicPods,
		Description: "The networks that contain [the addresses of all " +
			"Pods](../plugin/encryption.md#the-networks-of-the-pods). `encryption: required` needs it.",
	},
	{
		Name:       "networkPolicy",
		Field:      func(s *config.Settings) any { return &s.NetworkPolicy },
		Type:       choice(config.PolicyEnforce, config.PolicyAudit, config.PolicyOff),
		Default:    config.PolicyEnforce,
		Example:    "audit",
		Simulation: Simulated,
		Topic:      topicPolicies,
		Description: "The [enforcement mode](../plugin/policies.md#enforcement-modes): `enforce`, `audit` or " +
			"`off`.",
	},
	{
		Name:       "watchByNamespace",
		Field:      func(s *config.Settings) any { return &s.WatchByNamespace },
		Type:       Type{Kind: Bool},
		Simulation: Simulated,
		Topic:      topicPolicies,
		Description: "The agent watches Pods [only in the Namespaces](policies.md#which-pods-an-agent-watches) that " +
			"its policies can select. The price is that a Pod of another Namespace gets a peer's rights " +
			"while it has [that peer's stale address](policies.md#unusual-objects).",
	},
	{
		Name:        "resolvers",
		Field:       func(s *config.Settings) any { return &s.Resolvers },
		Type:        Type{Kind: ServicesOrIPs},
		Example:     "[kube-system/coredns]",
		Simulation:  Simulated,
		Topic:       topicPolicies,
		DefaultText: "`[kube-system/kube-dns]`",
		Description: "The DNS servers whose answers count for [rules with domain names](policies.md#domain-names): " +
			"Services as `namespace/name`, or IP addresses. Without the setting, a cluster that lacks `kube-dns` " +
			"trusts the Services in `kube-system` that are called `coredns` or have the label `k8s-app=kube-dns`.",
	},
	{
		Name:        "minDomainTTL",
		Field:       func(s *config.Settings) any { return &s.MinDomainTTL },
		Type:        Type{Kind: Duration},
		Default:     config.DefaultMinDomainTTL,
		Example:     "5m",
		Simulation:  Simulated,
		Topic:       topicPolicies,
		Description: "How long such an answer counts at least, from `1s` to `168h`.",
	},
	{
		Name:       "resolveNames",
		Field:      func(s *config.Settings) any { return &s.ResolveNames },
		Type:       Type{Kind: Bool},
		Default:    true,
		Simulation: Simulated,
		Topic:      topicPolicies,
		Description: "The agent [looks up the exact names](policies.md#domain-names) of such rules itself if it " +
			"may have missed a Pod's answer.",
	},
	{
		Name:       "domainRepliesPerSecond",
		Field:      func(s *config.Settings) any { return &s.DomainRepliesPerSecond },
		Type:       number(1, 50_000),
		Default:    5000,
		Example:    "1000",
		Simulation: ScenariosOnly,
		Assumption: "no Pod exceeds its rate of DNS replies",
		Topic:      topicPolicies,
		Description: "How many DNS replies the agent reads in a second for each Pod with such a rule, from 1 to " +
			"50000.",
	},
	{
		Name:       "flowLog",
		Field:      func(s *config.Settings) any { return &s.FlowLog },
		Type:       choice(config.FlowLogOff, config.FlowLogDropped, config.FlowLogAll),
		Default:    config.FlowLogOff,
		Example:    "dropped",
		Simulation: Simulated,
		Topic:      topicPolicies,
		Description: "`dropped` or `all` makes the agents write connections to their standard output as JSON " +
			"lines; see [Observing connections](observe.md).",
	},
	{
		Name:       "recordsPerSecond",
		Field:      func(s *config.Settings) any { return &s.RecordsPerSecond },
		Type:       number(1, 10_000),
		Default:    200,
		Example:    "1000",
		Simulation: Simulated,
		Topic:      topicPolicies,
		Description: "How many allowed connections a node [records](observe.md#limits) in a second, from 1 to " +
			"10000.",
	},
	{
		Name:        "serviceCIDRs",
		Field:       func(s *config.Settings) any { return &s.ServiceCIDRs },
		Type:        Type{Kind: Networks},
		Example:     "[10.96.0.0/12]",
		Option:      "serviceCIDR",
		Simulation:  ScenariosOnly,
		Assumption:  "every ClusterIP is in a Service CIDR of the agents",
		Topic:       topicServices,
		DefaultText: "`[]` in the chart and manifests, otherwise none",
		Description: "The cluster's [Service CIDRs](services.md#service-cidrs). `[]` means that the agent reads " +
			"them from the cluster.",
	},
	{
		Name:            "proxyAll",
		Field:           func(s *config.Settings) any { return &s.ProxyAll },
		Type:            Type{Kind: Bool},
		ScenarioDefault: true,
		Simulation:      ScenariosOnly,
		Assumption:      "kube-proxy serves node ports and external IPs as the agent would",
		Topic:           topicServices,
		Description: "Also serve NodePorts, external IPs and load-balancer IPs to outside clients, [replacing " +
			"kube-proxy](../plugin/services.md#replacing-kube-proxy).",
	},
	{
		Name:       "tuneConntrack",
		Field:      func(s *config.Settings) any { return &s.TuneConntrack },
		Type:       Type{Kind: Bool},
		Default:    true,
		Simulation: Simulated,
		Topic:      topicServices,
		Description: "With `proxyAll`, set [conntrack's size and timeouts](../plugin/services.md#conntrack) as " +
			"kube-proxy does.",
	},
	{
		Name:       "proxyLoadBalancerIPs",
		Field:      func(s *config.Settings) any { return &s.ProxyLoadBalancerIPs },
		Type:       Type{Kind: Bool},
		Default:    true,
		Simulation: ScenariosOnly,
		Assumption: "the load balancer serves its IPs as the agent would",
		Topic:      topicServices,
		Description: "With `false`, traffic to load-balancer IPs goes to the load balancer. Addresses from pools " +
			"are still served.",
	},
	{
		Name:        "skipServices",
		Field:       func(s *config.Settings) any { return &s.SkipServices },
		Type:        Type{Kind: ServicesOrIPs},
		Example:     "[kube-system/kube-dns]",
		Simulation:  ScenariosOnly,
		Assumption:  "kube-proxy serves the skipped Services as the agent would",
		Topic:       topicServices,
		Description: "Services to ignore, by `namespace/name` or ClusterIP.",
	},
	{
		Name:       "serviceProxyName",
		Field:      func(s *config.Settings) any { return &s.ServiceProxyName },
		Type:       text("the value of a label", `^(([A-Za-z0-9][-A-Za-z0-9_.]{0,61})?[A-Za-z0-9])?$`),
		Example:    "towtank",
		Simulation: Simulated,
		Topic:      topicServices,
		Description: "Serve only the Services whose label `service.kubernetes.io/service-proxy-name` has this " +
			"value, and [leave the unlabelled ones to kube-proxy](../plugin/services.md#serving-only-some-services). " +
			"Without the setting, the agent serves only the Services that lack the label.",
	},
	{
		Name:       "removeKubeProxyRules",
		Field:      func(s *config.Settings) any { return &s.RemoveKubeProxyRules },
		Type:       Type{Kind: Bool},
		Default:    true,
		Simulation: Simulated,
		Topic:      topicServices,
		Description: "With `proxyAll` and without `serviceProxyName`, remove [what kube-proxy has " +
			"left](../plugin/services.md#removing-kube-proxys-rules) once it has stopped. Choose `false` to " +
			"[remove the rules " +
			"yourself](../../datapath/kubeproxy/README.md#removing-the-rules-by-hand); `towtank " +
			"check` warns about them until then.",
	},
	{
		Name:        "nodePortAddresses",
		Field:       func(s *config.Settings) any { return &s.NodePortAddresses },
		Type:        Type{Kind: Networks},
		Example:     "[192.0.2.0/24]",
		Simulation:  Simulated,
		Topic:       topicServices,
		DefaultText: "the addresses in the Node's status, and 127.0.0.1",
		Description: "Serve NodePorts on the node's addresses within these CIDRs. Egress IPs are excluded.",
	},
	{
		Name:        "loadBalancerMode",
		Field:       func(s *config.Settings) any { return &s.LoadBalancerMode },
		Type:        choice(modes.LoadBalancerNAT, modes.LoadBalancerDSR),
		Default:     modes.LoadBalancerNAT,
		Example:     "dsr",
		Simulation:  Simulated,
		Topic:       topicServices,
		Description: "`nat`, or `dsr` for [direct server return](services.md#direct-server-return).",
	},
	{
		Name:        "exceptCIDRs",
		Field:       func(s *config.Settings) any { return &s.ExceptCIDRs },
		Type:        Type{Kind: Networks},
		Example:     "[192.0.2.0/24]",
		Simulation:  Simulated,
		Topic:       topicEgress,
		Description: "Destinations to which Egress does not apply.",
	},
	{
		Name:       "failback",
		Field:      func(s *config.Settings) any { return &s.Failback },
		Type:       Type{Kind: Bool},
		Simulation: Simulated,
		Topic:      topicEgress,
		Description: "Move a pool address back to the node that a hash prefers, whenever that node returns. Choose " +
			"`true` if an even spread matters more than the connections that each move can break.",
	},
	{
		Name:       "strictEgress",
		Field:      func(s *config.Settings) any { return &s.StrictEgress },
		Type:       Type{Kind: Bool},
		Default:    true,
		Simulation: Simulated,
		Topic:      topicEgress,
		Description: "Never let a selected Pod [leave with another address](../plugin/egress.md#failover). Choose " +
			"`false` if reaching the outside matters more than the source address. If no node can take an " +
			"Egress IP, a Pod then uses its next Egress, or its node's address, and does not stay with a " +
			"zone's only gateway while that agent is down. It may also reach an external endpoint with a " +
			"node's address, through another node's NodePort, kube-proxy or a Service that [hides " +
			"it](services.md#chains-of-services).",
	},
	{
		Name:       "maxEgressIPsPerNode",
		Field:      func(s *config.Settings) any { return &s.MaxEgressIPsPerNode },
		Type:       number(0, config.MaxMarks),
		Default:    255,
		Example:    "100",
		Simulation: Simulated,
		Topic:      topicEgress,
		Description: "How many pool addresses a node may hold, from 0 to 8191, including load-balancer IPs. The " +
			"Node annotation `node.antrea.io/max-egress-ips` overrides it.",
	},
	{
		Name:       "memberTimeout",
		Field:      func(s *config.Settings) any { return &s.MemberTimeout },
		Type:       Type{Kind: Duration},
		Default:    15 * time.Second,
		Example:    "30s",
		Simulation: Simulated,
		Topic:      topicEgress,
		Description: "How long an agent may be silent before its Egress IPs [fail " +
			"over](../plugin/egress.md#failover). If the whole node is down, they fail over sooner.",
	},
	{
		Name:       "agentGrace",
		Field:      func(s *config.Settings) any { return &s.AgentGrace },
		Type:       Type{Kind: Duration, CanBeOff: true},
		Default:    5 * time.Minute,
		Example:    "90s",
		Simulation: Simulated,
		Topic:      topicEgress,
		Description: "How long a node [keeps its pool addresses](egress.md#how-the-holder-is-chosen) while its agent " +
			"is silent but its switch still forwards. Choose `0s`, or a value not above `memberTimeout`, if " +
			"an address must always be on a node with a running agent. A slow update of an agent then moves " +
			"its addresses, and two nodes answer for them until the agent is back.",
	},
	{
		Name:        "memberRejoin",
		Field:       func(s *config.Settings) any { return &s.MemberRejoin },
		Type:        Type{Kind: Duration},
		Default:     time.Minute,
		Example:     "30s",
		Simulation:  Simulated,
		Topic:       topicEgress,
		Description: "How often an agent tries to contact nodes that have been missing for long.",
	},
	{
		Name:       "leaveOnStop",
		Field:      func(s *config.Settings) any { return &s.LeaveOnStop },
		Type:       Type{Kind: Bool},
		Simulation: Simulated,
		Topic:      topicEgress,
		Description: "Release Egress IPs on SIGTERM, so that they move immediately. The addresses then also " +
			"move whenever you update the agents, so set this only if you shut down nodes more often than that.",
	},
	{
		Name:       "membership",
		Field:      func(s *config.Settings) any { return &s.Membership },
		Type:       choice(config.MembershipLocal, config.MembershipGroups),
		Default:    config.MembershipLocal,
		Example:    "egressgroup",
		Simulation: Simulated,
		Topic:      topicEgress,
		Description: "Who evaluates Egress selectors: each agent (`local`), or the controller, which publishes the " +
			"result as EgressGroups (`egressgroup`). For `egressgroup`, also pass `--membership=egressgroup` to the " +
			"controller.",
	},
	{
		Name:       "auditEvery",
		Field:      func(s *config.Settings) any { return &s.AuditEvery },
		Type:       Type{Kind: Duration},
		Default:    time.Minute,
		Example:    "5m",
		Simulation: Simulated,
		Topic:      topicNode,
		Description: "How often the agent *audits* the node, that is, compares it with the desired state and " +
			"repairs it.",
	},
	{
		Name:       "hostRulesFirst",
		Field:      func(s *config.Settings) any { return &s.HostRulesFirst },
		Type:       Type{Kind: Bool},
		Default:    true,
		Simulation: Simulated,
		Topic:      topicNode,
		Description: "Apply the node's [own `FORWARD` rules](nodes.md#firewalls) to Pod traffic. Choose `false` if " +
			"those rules are not meant for Pods, and you cannot change them. The virtual IPv4 destinations " +
			"of Services are then link-local, so do not block 169.254.0.0/16. Turning the setting off " +
			"breaks open IPv4 connections to virtual addresses.",
	},
	{
		Name:       "acceptVirtualSources",
		Field:      func(s *config.Settings) any { return &s.AcceptVirtualSources },
		Type:       Type{Kind: Bool},
		Default:    true,
		Simulation: Simulated,
		Topic:      topicNode,
		Description: "The node's rules against bogus sources do not stop packets from Towtank's [virtual " +
			"addresses](nodes.md#firewalls). With `false`, add `! -i gw0` to all such rules.",
	},
	{
		Name:       "fastPath",
		Field:      func(s *config.Settings) any { return &s.FastPath },
		Type:       Type{Kind: Bool},
		Default:    true,
		Simulation: Simulated,
		Topic:      topicNode,
		Description: "Forward faster on the kernel datapath. In return, a server may [see the gateway " +
			"address](nodes.md#host-ports-and-other-translation) in place of a client Pod's. Turning the " +
			"setting on breaks the open connections of such clients.",
	},
	{
		Name:       "untrackedGossip",
		Field:      func(s *config.Settings) any { return &s.UntrackedGossip },
		Type:       Type{Kind: Bool},
		Default:    true,
		Simulation: Simulated,
		Topic:      topicNode,
		Description: "Gossip bypasses conntrack, so [no proxy can redirect it](security.md). Your own nftables " +
			"tables must [accept it by port](nodes.md#firewalls). Choose `false` if they can accept it only " +
			"by connection state. kube-proxy in nftables mode can then redirect the gossip port to a " +
			"tenant's Service.",
	},
	{
		Name:       "dropAntreaProtection",
		Field:      func(s *config.Settings) any { return &s.DropAntreaProtection },
		Type:       Type{Kind: Bool},
		Simulation: NotSimulated,
		Assumption: "no node runs Antrea",
		Topic:      topicNode,
		Description: "Take over a node from Antrea even if that [turns off policies or " +
			"encryption](../plugin/antrea.md#protections-that-you-would-lose).",
	},
	{
		Name:       "hardwareOffload",
		Field:      func(s *config.Settings) any { return &s.HardwareOffload },
		Type:       Type{Kind: Bool},
		Simulation: NotSimulated,
		Assumption: "network cards forward as Open vSwitch does",
		Topic:      topicNode,
		Description: "Sets `other_config:hw-offload` in Open vSwitch (OVS). `towtank-agent status` then shows the " +
			"offloaded flows.",
	},
}
