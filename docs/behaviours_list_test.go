package docs_test

// behaviour is an entry of behaviours.md.
type behaviour struct {
	id, what string
	// scenarios lists further scenarios that test the behaviour, but do not have its id in their names. The names are
	// relative to scenarios/, without .scenario.
	scenarios []string
	// tests lists the Go tests of the behaviour, as DIRECTORY.TestNAME.
	tests []string
	// lacks describes the part of the behaviour that is not implemented.
	lacks string
	// missing explains why the behaviour has no test. The page omits it once there is a test.
	missing string
}

var behaviours = []behaviour{
	{
		id: "EG-01",
		what: "If a node rejects the state of one Egress, the agent retries after 5 s to 300 s, and other " +
			"Egresses keep working",
		scenarios: []string{"egress/refused-by-every-node"},
	},
	{
		id: "EG-02",
		what: "A node has one packet mark per Egress IP, and frees it when no Egress uses that address. " +
			"An Egress that gets no mark reports an error",
		scenarios: []string{"egress/E-008-one-address-of-two", "egress/bug-015-three-hundred"},
	},
	{
		id:        "EG-03",
		what:      "Traffic of selected Pods on any node leaves with the Egress IP, from the node that holds it",
		scenarios: []string{"egress/E-001-static-address", "egress/E-010-pod-joins-egress", "egress/E-016-v6"},
	},
	{
		id:        "EG-04",
		what:      "If the Egress IP is on another node, traffic reaches that node through the tunnel",
		scenarios: []string{"egress/E-001-static-address", "egress/bug-006-nodeport-of-egress-pod", "tour/first"},
	},
	{
		id: "EG-05",
		what: "When an Egress IP is added to or removed from a node, by anyone, Pod traffic follows it, even " +
			"after failed writes",
		scenarios: []string{"egress/E-001-static-address", "egress/bug-028-moved-while-down",
			"restart/every-effect-fails"},
	},
	{
		id: "EG-06",
		what: "When the address of an Egress changes or is removed, nothing of the old address remains on the " +
			"node or in the status",
		scenarios: []string{"egress/E-001-static-address", "egress/bug-013-pool-recreated"},
	},
	{
		id:        "EG-07",
		what:      "If several Egresses select a Pod, one applies, and another takes over when it is deleted",
		scenarios: []string{"egress/bug-021-two-egresses", "egress/E-008-one-address-of-two"},
	},
	{
		id: "EG-08",
		what: "A Pod uses its Egress IP from the first packet, whether the agent first learns of it from the " +
			"API or from the runtime",
		scenarios: []string{"egress/bug-001-first-packet", "egress/bug-001-each-watch-late"},
	},
	{
		id:   "EG-09",
		what: "A deleted Pod leaves no state for the next Pod with the same name, address or port",
		scenarios: []string{"egress/bug-037-recreated-pod", "egress/bug-014-recycled-address",
			"egress/port-again-during-a-flush"},
	},
	{
		id: "EG-10",
		what: "A pool address is on one of the live nodes that the pool selects, and moves when those nodes " +
			"change",
		scenarios: []string{"egress/E-035-nobody-is-eligible", "egress/addresses-spread", "egress/bug-032-power-off"},
	},
	{
		id: "EG-11",
		what: "A node announces an Egress IP that it takes and leaves foreign addresses alone; a starting agent " +
			"removes addresses that are no longer wanted",
		scenarios: []string{"egress/bug-028-moved-while-down", "foreign/address-of-a-pool-by-hand"},
		tests:     []string{"datapath/linux.TestAnnouncementIsSeenOnTheWire"},
	},
	{
		id: "EG-12",
		what: "The status names the node that holds the address; agents do not overwrite each other's updates " +
			"or react to their own",
		scenarios: []string{"egress/bug-017-own-status", "egress/bug-018-stale-status",
			"egress/status-after-partition"},
	},
	{
		id: "EG-13",
		what: "Agents can read the Pods of an Egress from groups that the controller writes, even if watches " +
			"break",
		tests: []string{"agent/shell/controller.TestGroups", "scenarios.TestFiles"},
	},
	{
		id:        "EG-14",
		what:      "If an agent misses a deletion, it notices at the next list",
		scenarios: []string{"egress/E-051-pool-recreated-unseen"},
	},
	{
		id:    "EG-15",
		what:  "The agent learns of the node's addresses from kernel events, and also checks them periodically",
		tests: []string{"datapath/linux.TestEvents"},
	},
	{
		id: "EG-16",
		what: "A starting agent changes no Egress state until it has listed all Egresses, and traffic keeps " +
			"flowing",
		scenarios: []string{"restart/R-025-egress-heard-of-late", "egress/bug-022-controller-restart"},
	},
	{
		id: "EG-17",
		what: "Metrics report the number of Egresses, local addresses and status updates, and how long a change " +
			"takes",
		tests: []string{"agent/shell.TestAgentOnFakeClientset"},
	},
	{
		id: "EG-18",
		what: "Egresses have conditions and bandwidth limits, pools have subnets and VLANs, and nodes have an " +
			"address limit",
		scenarios: []string{
			"egress/E-029-bandwidth", "egress/E-046-capacity", "egress/E-059-subnet", "egress/E-063-vlan-subnet",
			"egress/bug-019-nobody-has-it",
		},
	},
	{id: "EG-19",
		what: "When a node is drained, its pool addresses move to other nodes, and clients and Pods elsewhere " +
			"lose no packet"},

	{
		id: "PD-01",
		what: "CNI ADD returns after the Pod has its interface, addresses and flows; if a step fails, nothing " +
			"is left behind",
		scenarios: []string{"pods/bug-103-each-step-fails"},
	},
	{id: "PD-02",
		what: "CNI DEL removes all of these, resumes after a failure when it is repeated, and succeeds for " +
			"unknown containers"},
	{id: "PD-03",
		what: "CNI CHECK compares the Pod's interface, addresses, routes and port with what ADD created, and " +
			"reports differences"},
	{
		id: "PD-04",
		what: "A starting agent recovers its Pods from Open vSwitch, and cleans up after Pods that were deleted " +
			"while it was down",
		scenarios: []string{"pods/bug-101-gc-at-start", "pods/bug-124-during-start"},
	},
	{
		id: "PD-05",
		what: "After the switch restarts, nothing is forwarded until the flows of all Pods are restored, and " +
			"the agent reports the restoration",
		scenarios: []string{"pods/bug-112-no-traffic-before-flows", "pods/bug-110-ovs-away",
			"services/bug-059-ovs-restart"},
	},
	{id: "PD-06",
		what: "If Open vSwitch assigns a port number late, the Pod waits, Events report it, and the Pod works " +
			"once it has the number"},
	{
		id:   "PD-07",
		what: "When a Pod is added or removed, everything that depends on it is updated immediately",
		scenarios: []string{"egress/E-010-pod-joins-egress", "egress/bug-001-first-packet",
			"services/addresses-of-pods"},
	},
	{id: "PD-08",
		what: "Pods can have secondary interfaces, with or without a VLAN and addresses; Services and Egress do " +
			"not use them"},
	{id: "PD-09",
		what:  "An SR-IOV virtual function is moved into the Pod, and its representor is added to the switch",
		tests: []string{"agent/netconf.TestFindDevice", "datapath/linux.TestDeviceInContainer"}},
	{id: "PD-10",
		what: "Pods can have addresses outside their node's Pod CIDR, from a plugin or an IPPool; StatefulSets " +
			"keep them, and routes follow the Pods"},
	{id: "PD-11",
		what: "An interface that another plugin created is attached to Open vSwitch, and detached on DEL"},
	{
		id:    "PD-12",
		what:  "The plugin reads results of every CNI version from 0.3.0, and replies in the requested version",
		tests: []string{"cmd/towtank-cni.TestResultsOfEveryVersion"},
	},
	{id: "PD-13",
		what: "CNI GC removes attachments that the runtime does not list, and CNI STATUS reports whether an ADD " +
			"would work"},

	{
		id:        "SV-01",
		what:      "No Service is written until all are listed, and simultaneous changes are written together",
		scenarios: []string{"services/bug-086-partial-list-at-start", "restart/R-033-flapping-endpoints"},
	},
	{
		id: "SV-02",
		what: "ClusterIPs, node ports, external IPs and load-balancer IPs are served; serving load-balancer IPs " +
			"can be turned off",
		scenarios: []string{
			"services/S-030-external-ips", "services/S-035-load-balancer-addresses",
			"services/S-037-proxy-load-balancer-ips-off",
			"services/S-038-proxy-all-off",
		},
	},
	{
		id:        "SV-03",
		what:      "A Service without endpoints rejects connections with a TCP reset or an ICMP error",
		scenarios: []string{"services/S-004-nobody-serves"},
		tests:     []string{"agent/packetin.TestRefuse"},
	},
	{
		id:   "SV-04",
		what: "Internal and external traffic policies are respected",
		scenarios: []string{"services/S-025-no-local-endpoint", "services/S-042-external-policy-changes",
			"services/S-043-internal-policy-changes"},
	},
	{
		id: "SV-05",
		what: "An endpoint that several Services share stays until the last of them removes it, for each " +
			"protocol",
		scenarios: []string{"services/bug-045-shared-endpoint"},
	},
	{
		id: "SV-06",
		what: "An updated Service ends up in the same state as a newly created one, and only the differences " +
			"are written",
		scenarios: []string{"services/S-012-port-changes", "services/S-044-type-changes"},
	},
	{
		id:   "SV-07",
		what: "Session affinity keeps a client on one endpoint",
		scenarios: []string{"services/S-060-affinity-and-policies", "services/S-061-affinity-per-frontend",
			"services/S-063-affinity-limit"},
	},
	{
		id: "SV-08",
		what: "The host's route to an external address stays until the last Service with that address is " +
			"deleted",
		scenarios: []string{"services/S-036-two-services-one-address"},
	},
	{
		id:        "SV-09",
		what:      "Endpoints come from EndpointSlices, and a Service can have several of them",
		scenarios: []string{"services/S-018-endpoints-twice"},
	},
	{
		id:        "SV-10",
		what:      "Endpoint selection respects zone hints, changes to node labels, and terminating endpoints",
		scenarios: []string{"services/S-052-hints-and-local", "services/S-048-readiness-and-termination"},
	},
	{
		id:        "SV-11",
		what:      "Load balancers' health checks are answered with the number of ready endpoints on the node",
		scenarios: []string{"services/S-076-health-port-and-switch", "foreign/health-checks"},
	},
	{
		id:        "SV-12",
		what:      "Dual-stack Services work",
		scenarios: []string{"services/S-001-clusterip-hybrid-dual", "services/S-001-clusterip-v6"},
	},
	{
		id:        "SV-13",
		what:      "Services can be left to another proxy, and an endpoint can be another Service",
		scenarios: []string{"services/S-013-not-served", "services/itself-through-nested-services"},
	},
	{
		id: "SV-14",
		what: "The agent can show the flows and groups of a Service, given its name or its address, port and " +
			"protocol",
		tests: []string{"agent/services.TestAt", "agent/shell/daemon.TestPodsOnRealOVS"},
	},
	{
		id:   "SV-15",
		what: "UDP and SCTP connections to removed endpoints are flushed",
		scenarios: []string{"services/S-071-what-is-never-flushed", "services/bug-061-udp-endpoint-removed",
			"services/bug-065-udp-sender-came-first"},
	},
	{
		id: "SV-16",
		what: "Metrics report the number of Services, their endpoints and updates per IP family, and how long a " +
			"change takes",
		tests: []string{"agent/shell.TestAgentOnFakeClientset"},
	},
	{id: "SV-17",
		what: "A Pod can reach itself through its Service"},
	{
		id:        "SV-18",
		what:      "Load-balancer source ranges and direct server return work",
		scenarios: []string{"services/S-073-direct-server-return", "services/S-074-direct-server-return-and-local"},
	},
}
