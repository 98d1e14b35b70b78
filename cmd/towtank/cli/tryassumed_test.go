package cli_test

import (
	"strings"
	"testing"
)

// pooledEgress returns an Egress for all Pods and its pool. The arguments are further fields of the two specs.
func pooledEgress(pool, egress string) string {
	return object("ExternalIPPool", "p", "spec: {ipRanges: [{cidr: 198.51.100.8/29}], "+pool+"}") +
		object("Egress", "e", "spec: {externalIPPool: p, appliedTo: {podSelector: {}}, "+egress+"}")
}

func staticEgress(meta, ip, status string) string {
	return object("Egress", meta, "spec: {appliedTo: {podSelector: {}}, egressIP: '"+ip+"'}, status: {"+status+"}")
}

const onEdge = "nodeSelector: {matchLabels: {role: edge}}"

func TestTryAssumesNodesForPools(t *testing.T) {
	selecting := func(expressions string) string {
		return api + pooledEgress("nodeSelector: {matchExpressions: ["+expressions+"]}", "")
	}
	for _, expressions := range []string{
		"{key: role, operator: Exists}",
		"{key: role, operator: In, values: [a, b]}, {key: role, operator: NotIn, values: [a]}",
		"{key: kubernetes.io/hostname, operator: In, values: [gw1, gw2]}, {key: spot, operator: DoesNotExist}",
	} {
		expectOf(t, selecting(expressions), "--strict", 0, "as 198.51.100.9", "is assumed to match")
	}
	expectOf(t, selecting("{key: a, operator: Exists}, {key: a, operator: DoesNotExist}"), "", 1, "no node has its")
}

func TestTryTakesStaticAddressesFromTheStatus(t *testing.T) {
	nodes := api + object("Node", "a", "") + object("Node", "b", "")
	held := nodes + staticEgress("e, uid: e", "198.51.100.9", "egressNode: b, egressIP: 198.51.100.9")
	expectOf(t, held+staticEgress("e", "198.51.100.9", ""), "", 0, "as 198.51.100.9", "of Egress e, to b")
	expectOf(t, held+staticEgress("e", "198.51.100.10", ""), "", 1, "no node has")
	expectOf(t, api+staticEgress("e, uid: e", "198.51.100.9", ""), "", 1, "no node has")
}

func TestTryComparesEgressesWithoutNodes(t *testing.T) {
	const address = "egressIP: 198.51.100.___"
	const moved = `ADDRESS.*100\.9.*100\.10`
	const subnet = onEdge + ", subnetInfo: {prefixLength: 24, gateway: 198.51.100."
	roles := api + pooledEgress("nodeSelector: {matchExpressions: [{key: role, operator: In, values: [___]}]}", "")
	limited := api + pooledEgress("nodeSelector: {}", "bandwidth: {rate: ___, burst: 1M}")
	expectEdits(t, []edit{
		{"an address in a VLAN", api + pooledEgress(subnet+"1, vlan: 7}", address), "9", "10", 0, moved},
		{"an address behind a router", api + pooledEgress(subnet+"254}", address), "9", "10", 0, moved},
		{"a static address", api + staticEgress("e", "198.51.100.___", ""), "9", "10", 0, moved},
		{"a static IPv6 address", api + staticEgress("e", "2001:db8:5::___", ""), "8", "9", 0, `ADDRESS.*::8.*::9`},
		{"a gateway", api + pooledEgress(subnet+"___}", ""), "253", "254", 1, `subnetInfo.gateway.* 1 not checked`},
		{"an explicit default", api + pooledEgress(subnet+"1, ___}", ""), "", "vlan: 0", 0, quiet},
		{"other nodes", roles, "edge", "egde", 1, `spec.nodeSelector.* 1 not checked`},
		{"more nodes", roles, "edge", "core, edge", 0, quiet},
		{"a lower rate", limited, "1G", "1M", 1, `bandwidth.rate.* 1 not checked`},
		{"a higher rate", limited, "1M", "1G", 0, quiet},
	})
}

func TestTryKeepsAnOmittedPoolAddress(t *testing.T) {
	pool := func(name, cidr string) string {
		return object("ExternalIPPool", name, "spec: {nodeSelector: {}, ipRanges: [{cidr: "+cidr+"}]}")
	}
	egress := func(meta, spec string) string {
		return object("Egress", meta, "spec: {appliedTo: {podSelector: {}}, "+spec+"}")
	}
	const omitted, pinned = "externalIPPool: p", "externalIPPool: p, egressIP: 198.51.100.12"
	const moved = `ADDRESS.*was 198.51.100.12`
	pools := api + pool("p", "198.51.100.8/29") + pool("q", "198.51.100.16/29")
	before := pools + egress("e", pinned)
	rival := object("Egress", "f", "spec: {appliedTo: {}, "+pinned+"}")
	expectEdits(t, []edit{
		{"omitted", pools + egress("e", "___"), pinned, omitted, 0, quiet},
		{"a list", pools + egress("e", "externalIPPools: [p], ___"), "egressIPs: [198.51.100.12]", "", 0, quiet},
		{"another pool", pools + egress("e", "___"), pinned, "externalIPPool: q", 0, moved},
		{"another name", "___", before, pools + egress("f", omitted), 0, moved},
		{"another range", "___", before, strings.Replace(pools, ".8/29", ".32/29", 1) + egress("e", omitted), 0, moved},
		{"another tenant", "___", before, pools + egress("e", omitted) + rival, 0, moved},
	})
	expectOf(t, pools+egress("e, uid: e", pinned)+egress("e", omitted), "", 0, "as 198.51.100.12", "updated in place")
}

func TestTryReportsEditsThatNoTestedPodUses(t *testing.T) {
	noPool := api + object("Egress", "e", "spec: {appliedTo: {podSelector: {}}, externalIPPool: p, egressIP: ___}")
	noPods := api + object("Egress", "e", "spec: {appliedTo: {podSelector: {matchLabels: {a: b}}}, egressIP: ___}")
	ranges := api + object("ExternalIPPool", "p", "spec: {nodeSelector: {}, ipRanges: [{cidr: 192.0.2.___}]}")
	split := api + object("ExternalIPPool", "p",
		"spec: {nodeSelector: {}, ipRanges: [{start: 192.0.2.10, end: 192.0.2.___}]}")
	nodes := api + object("ExternalIPPool", "p", "spec: {ipRanges: [{cidr: 192.0.2.8/29}], ___}")
	expectEdits(t, []edit{
		{"no pool", noPool, "192.0.2.9", "192.0.2.10", 1, `spec.egressIP.* 1 not checked`},
		{"no Pods", noPods, "192.0.2.9", "192.0.2.10", 1, `spec.egressIP.* 1 not checked`},
		{"a removed Egress", "___", strings.Replace(noPods, "___", "192.0.2.9", 1), api, 1, `is gone.* 1 not checked`},
		{"a removed pool", "___", strings.Replace(ranges, "___", "8/29", 1), api, 1, `is gone.* 1 not checked`},
		{"another range", ranges, "8/29", "16/29", 1, `spec.ipRanges.* 1 not checked`},
		{"a larger range", ranges, "8/29", "0/28", 0, quiet},
		{"a split range", split, "20", "15}, {start: 192.0.2.16, end: 192.0.2.30", 0, quiet},
		{"a gap", split, "20", "15}, {start: 192.0.2.17, end: 192.0.2.30", 1, `spec.ipRanges.* 1 not checked`},
		{"fewer nodes", nodes, "nodeSelector: {}", onEdge, 1, `spec.nodeSelector.* 1 not checked`},
	})
}

func TestTryRecognizesTheSettingsOfTheNetwork(t *testing.T) {
	file := func(name, key string) string { return api + object("ConfigMap", name, "data: {"+key+`: "___\n"}`) }
	expectEdits(t, []edit{
		{"by name", file("kube-flannel-cfg", "a"), "mtu: 1", "mtu: 2", 1, `kube-flannel-cfg.* 1 not checked`},
		{"by key", file("net", "antrea-agent.conf"), "noSNAT: false", "noSNAT: true", 1, `noSNAT.* 1 not checked`},
		{"by content", file("net", "a"), "nonMasqueradeCIDRs: [a]", "nonMasqueradeCIDRs: [b]", 1, `1 not checked`},
		{"a comment", file("antrea-config", "antrea-agent.conf"), "a: 1", `# why\na: 1`, 0, quiet},
		{"a dashboard", file("antrea-dashboard", "a"), "title: a", "title: b", 0, quiet},
	})
}

func TestTryChecksConfiguredAddresses(t *testing.T) {
	client := func(env string) string {
		return api + workload("Deployment", "job", "", "containers: [{name: c, image: x, env: ["+env+"]}]") +
			resource("networking.k8s.io/v1", "NetworkPolicy", "job", "podSelector: {matchLabels: {app: job}}, "+
				"egress: [{to: [{namespaceSelector: {}}, {ipBlock: {cidr: 10.7.0.0/24}}]}]")
	}
	const blocked = `Nobody.*dial 10.8.0.1:3306`
	url := client("{name: CACHE, value: 'redis://___/0'}")
	pair := client("{name: DB_HOST, value: ___}, {name: DB_PORT, value: '3306'}")
	expectEdits(t, []edit{
		{"a default port", url, "10.7.0.1", "10.8.0.1", 1, `Nobody.*dial 10.8.0.1:6379`},
		{"IPv6", url, "10.7.0.1", "[2001:db8::7]:7000", 1, `Nobody.*dial \[2001:db8::7\]:7000`},
		{"a separate port", pair, "10.7.0.1", "203.0.113.5", 1, `Nobody.*dial 203.0.113.5:3306`},
		{"any name", client("{name: DB, value: 'u@tcp(___:3306)/d'}"), "10.7.0.1", "10.8.0.1", 1, blocked},
		{"keywords", client("{name: DB, value: 'host=___ port=3306'}"), "10.7.0.1", "10.8.0.1", 1, blocked},
		{"_IP", strings.Replace(pair, "DB_HOST", "DB_IP", 1), "10.7.0.1", "10.8.0.1", 1, blocked},
		{"its own address", strings.NewReplacer("DB_HOST", "PUBLIC_IP", "DB_PORT", "PUBLIC_PORT").Replace(pair),
			"10.7.0.1", "10.8.0.1", 0, quiet},
		{"no address", client("{name: USE_REAL_IP, value: ___}"), "never", "always", 0, quiet},
		{"a listener", client("{name: LISTEN, value: '___:80'}"), "10.7.0.1", "10.8.0.1", 0, quiet},
		{"an allowed address", url, "10.7.0.1", "10.7.0.2", 0, quiet},
		{"a sidecar", url, "10.7.0.1", "127.0.0.1", 0, quiet},
		{"a ClusterIP", url, "10.7.0.1", "10.96.0.20", 0, quiet},
	})
}

// These addresses need no egress rule. make compat also gives this input to the releases, so a new check that takes
// one of them for a server fails there too.
func TestTryPassesAddressesThatAreNotDialled(t *testing.T) {
	const container = `name: c, image: x, ports: [{containerPort: 8080}],
    args: [--web.external-url=https://203.0.113.1, --bind, '203.0.113.2:8080'],
    env: [{name: PUBLIC_URL, value: 'https://203.0.113.3'}, {name: OAUTH_CALLBACK_URL, value: 'https://203.0.113.4/cb'},
      {name: ASPNETCORE_URLS, value: 'http://203.0.113.5:80;https://203.0.113.5'},
      {name: ADDR, value: 'http://0.0.0.0:8080'}]`
	input := workload("Deployment", "web", "", "containers: [{"+container+"}]") +
		resource("networking.k8s.io/v1", "NetworkPolicy", "inside",
			"podSelector: {}, policyTypes: [Egress], egress: [{to: [{namespaceSelector: {}}]}]")
	expectOf(t, input, "--strict", 0)
}

func TestTryHasNotesAboutClientsInAnyNamespace(t *testing.T) {
	const byName = "matchExpressions: [{key: kubernetes.io/metadata.name, operator: "
	for _, c := range []struct {
		namespaces, pods string
		code             int
	}{
		{"", "app: metrics", 0},
		{byName + "NotIn, values: [test]}]", "app: metrics", 0},
		{byName + "In, values: [default, monitoring]}]", "app: metrics", 0},
		{byName + "In, values: [default]}]", "app: metrics", 1},
		{"", "app: apj", 1},
		{"", "ap: api", 1},
	} {
		rule := "from: [{namespaceSelector: {" + c.namespaces + "}, podSelector: {matchLabels: {" + c.pods + "}}}]"
		expectOf(t, api+admitting(rule), "--strict", c.code, "matches nothing")
	}
}

func TestTryBlamesOnlyLabelsThatSelectorsRead(t *testing.T) {
	pods := strings.Replace(deployment("api"), "labels: {", "labels: {chart: c___, track: t___, ", 1)
	input := pods + object("Service", "api, labels: {track: t___}", "spec: {selector: {track: t1}, ports: [{port: 81}]}")
	_, out, _ := call(t, strings.ReplaceAll(input, "___", "2"), "try", "-", "--against",
		write(t, "old.yaml", strings.ReplaceAll(input, "___", "1")))
	if !strings.Contains(out, "spec.template.metadata.labels.track") || strings.Count(out, "metadata.labels") != 1 {
		t.Errorf("want the Pods' label track as the only cause:\n%s", out)
	}
}
