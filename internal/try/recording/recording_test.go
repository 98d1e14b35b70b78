package recording_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/agent/observe/flowrecord"
	"towtank/internal/try/recording"
)

func read(text string) (*recording.Recording, error) {
	return recording.Read(recording.File{Name: "f", Data: []byte(text)})
}

func connections(r *recording.Recording) (out []string) {
	for _, c := range r.Connections {
		text := fmt.Sprintf("%s %s -> %s %s/%d x%d", c.Verdict, c.Client, c.Server, c.Protocol, c.Port, c.Count)
		if c.Service != "" {
			text += fmt.Sprintf(" by %s:%d", c.Service, c.ServicePort)
		}
		if c.Local {
			text += " local"
		}
		out = append(out, text)
	}
	return out
}

// The two nodes of one connection each name their own Pod.
const flowLog = `I0101 10:00:00.000000 1 main.go:1] "Starting" config={a b}
[pod/agent-1/agent] {"time":"2026-01-01T10:00:00Z","node":"n1","client":{"address":"10.10.1.2","namespace":"shop",` +
	`"pod":"web-1","kind":"Deployment","workload":"web","node":"n1"},"server":{"address":"10.10.2.2"},` +
	`"protocol":"TCP","port":8080,"service":"shop/db","servicePort":80,"verdict":"allowed"}
{"time":"2026-01-01T10:00:00Z","node":"n2","client":{"address":"10.10.1.2"},"server":{"address":"10.10.2.2",` +
	`"namespace":"shop","pod":"db-0","kind":"StatefulSet","workload":"db","node":"n2"},"protocol":"TCP","port":8080,` +
	`"verdict":"allowed"}
{"time":"2026-01-01T10:05:00Z","node":"n2","client":{"address":"10.10.3.2"},"server":{"address":"10.10.2.2",` +
	`"namespace":"shop","pod":"db-0","kind":"StatefulSet","workload":"db","node":"n2"},"protocol":"TCP","port":22,` +
	`"verdict":"dropped"}
`

func TestFlowLog(t *testing.T) {
	for name, text := range map[string]string{
		"as written":  flowLog,
		"by Windows":  "\ufeff" + strings.ReplaceAll(flowLog, "\n", "\r\n"),
		"by jq":       strings.ReplaceAll(flowLog, `,"`, ",\n  \""),
		"as an array": "[\n" + strings.ReplaceAll(strings.TrimSpace(flowLog), "\"}\n", "\"},\n") + "\n]",
	} {
		g := NewWithT(t)
		r, err := read(text)
		g.Expect(err).NotTo(HaveOccurred(), name)
		g.Expect(connections(r)).To(Equal([]string{"dropped 10.10.3.2 -> shop/db TCP/22 x1",
			"allowed shop/web -> shop/db TCP/8080 x1 by shop/db:80"}), name)
		g.Expect(r.Gaps).To(BeEmpty(), name)
		g.Expect(r.Nodes[1].Seconds).To(Equal(300.0), name)
		g.Expect(r.PodNetworks).To(Equal([]netip.Prefix{netip.MustParsePrefix("10.10.0.0/16")}), name)
	}
}

// In these records, the recorded client differs from the client that policies see.
func TestRecordsOfOtherClients(t *testing.T) {
	const start = `{"time":"2026-01-01T10:00:01Z","node":"n1","protocol":"TCP","port":80,"verdict":"allowed",`
	const toHost, leaving = `"server":{"address":"198.51.100.1"}`, `,"egressIP":"172.18.0.60"`
	g := NewWithT(t)
	r, err := read(flowLog +
		start + `"client":{"address":"10.10.2.9"},` + toHost + leaving + "}\n" +
		start + `"client":{"address":"203.0.113.5"},"server":{"address":"10.10.2.3"},` +
		`"masqueraded":"10.10.1.1:9"}` + "\n" +
		start + `"client":{"namespace":"shop","pod":"web-7848d6c4d5-th9v2","node":"n1"},` + toHost + leaving + "}\n")
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(connections(r)).To(ConsistOf(HavePrefix("dropped"), HaveSuffix("by shop/db:80"),
		"allowed node/n1 -> 10.10.2.3 TCP/80 x1", "allowed shop/web -> 198.51.100.1 TCP/80 x1"))
}

func saved(change func(*flowrecord.File)) string {
	f := flowrecord.File{Nodes: []flowrecord.Node{{Name: "n1", Seconds: 90}, {Name: "n2", Seconds: 90}},
		Connections: []flowrecord.Count{{Count: 1, Edge: flowrecord.Edge{Protocol: "TCP", Port: 80,
			Verdict: flowrecord.Allowed,
			Client:  flowrecord.End{Namespace: "shop", Workload: "web"},
			Server:  flowrecord.End{Namespace: "shop", Workload: "db"}}}}}
	change(&f)
	return string(f.Encode())
}

func TestGaps(t *testing.T) {
	for want, text := range map[string]string{
		"":                              saved(func(*flowrecord.File) {}),
		"node n2 was not read":          saved(func(f *flowrecord.File) { f.Nodes[1].Unread = "timeout" }),
		"node n2 has not recorded":      saved(func(f *flowrecord.File) { f.Nodes[1].Seconds = 0 }),
		"node n2 has recorded for less": saved(func(f *flowrecord.File) { f.Nodes[1].Seconds = 1 }),
		"node n2 has lost records":      saved(func(f *flowrecord.File) { f.Nodes[1].Lost = 1 }),
		"it was saved with a filter":    saved(func(f *flowrecord.File) { f.Filter = "-n shop" }),
		"it has only connections that":  strings.ReplaceAll(flowLog, "allowed", "audited"),
		"its records span less than":    strings.ReplaceAll(flowLog, "10:05:00", "10:00:05"),
		"node n1 has lost records":      flowLog + `{"time":"2026-01-01T10:06:00Z","node":"n1","lost":3}`,
		"node w1 has lost records":      flowLog + `{"lost_events":{"num_events_lost":"3"},"node_name":"kind/w1"}`,
		"node w2 was not read":          flowLog + `{"node_status":{"state_change":"NODE_ERROR","node_names":["w2"]}}`,
	} {
		g := NewWithT(t)
		r, err := read(text)
		g.Expect(err).NotTo(HaveOccurred(), want)
		if want == "" {
			g.Expect(r.Gaps).To(BeEmpty())
		} else {
			g.Expect(r.Gaps).To(ConsistOf(HavePrefix(want)))
		}
	}
}

func TestWrongFiles(t *testing.T) {
	whole := saved(func(*flowrecord.File) {})
	for _, c := range [][2]string{
		{"", "f: found no connections"},
		{"Jan  1 10:00:00.000: shop/web:40000 -> shop/db:80 to-endpoint FORWARDED", "f: found no connections"},
		{`{"apiVersion": "v1", "kind": "Pod"}`, "f: found no connections"},
		{saved(func(f *flowrecord.File) { f.Connections = nil }), "f: found no connection that was allowed"},
		{strings.ReplaceAll(flowLog, "allowed", "dropped"), "f: found no connection that was allowed"},
		{saved(func(f *flowrecord.File) { f.Nodes = nil }), "f:1: nodes: found none"},
		{whole[:len(whole)/2], "f:1: the JSON that starts here is cut off"},
		{flowLog[:len(flowLog)-9], "f:4: the JSON that starts here is cut off"},
		{strings.Replace(whole, `"format": 1`, `"format": 2`, 1), "f:1: format: found 2"},
		{strings.Replace(whole, `"allowed"`, `"alowed"`, 1), `f:15: connections[0].verdict: found "alowed"`},
		{strings.Replace(whole, `"port": 80`, `"port": 65536`, 1), "f:25: port: found number 65536"},
		{strings.Replace(whole, `"web"`, `"w}\nb"`, 1), "f:15: connections[0].client: found the workload"},
		{strings.Replace(flowLog, `"port":22,"verdict":"dropped"`, `"verdict":"allowed"`, 1), "f:4: port: is required"},
		{`{"flow":{"time":"2026-01-01T10:00:00Z","verdict":"FORWARDED","l4":{"UDP":{"destination_port":53}}}}`,
			"f:1: IP: found the source"},
	} {
		_, err := read(c[0])
		NewWithT(t).Expect(err).To(MatchError(HavePrefix(c[1])), c[0])
	}
}

// end is one side of a flow of Hubble.
type end struct {
	address, json string
	port          int
}

func ciliumPod(address, name, app string, port int) end {
	return end{address, fmt.Sprintf(`{"identity":900,"namespace":"shop","pod_name":%q,"labels":["k8s:app=%s",`+
		`"k8s:io.cilium.k8s.namespace.labels.team=a","k8s:io.kubernetes.pod.namespace=shop"]}`, name, app), port}
}

func flow(verdict string, from, to end, flags, more string) string {
	return fmt.Sprintf(`{"flow":{"time":"2026-01-01T10:00:00.5Z","verdict":%q,"IP":{"source":%q,"destination":%q},`+
		`"l4":{"TCP":{"source_port":%d,"destination_port":%d,"flags":{%s}}},"source":%s,"destination":%s,%s`+
		`"node_name":"kind/w1"},"node_name":"kind/w1"}`+"\n", verdict, from.address, to.address, from.port, to.port,
		flags, from.json, to.json, more)
}

func TestHubbleWithNames(t *testing.T) {
	g := NewWithT(t)
	web := ciliumPod("10.0.0.1", "web", "web", 40000)
	host := end{"52.1.1.1", `{"labels":["reserved:world"]}`, 443}
	r, err := read(flow("FORWARDED", web, host, `"SYN":true`, `"destination_names":["A.example.","b.example"],`))
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(r.Connections).To(ConsistOf(HaveField("Server.Name", "a.example")))
	g.Expect(r.OtherNames).To(ConsistOf(HaveField("Server.Name", "b.example")))
	g.Expect(r.OtherNames[0].Client).To(Equal(r.Connections[0].Client))
}

func TestHubble(t *testing.T) {
	const syn, synAck, ack = `"SYN":true`, `"SYN":true,"ACK":true`, `"ACK":true`
	const toDB = `"destination_service":{"namespace":"shop","name":"db"},`
	web := ciliumPod("10.0.0.1", "web-7848d6c4d5-th9v2", "web", 40000)
	db := ciliumPod("10.0.0.2", "db", "db", 8080)
	high := ciliumPod("10.0.0.2", "db", "db", 50051)
	service := end{"10.96.0.9", `{"identity":2,"labels":["reserved:world"]}`, 80}
	host := end{"10.0.0.254", `{"identity":1,"labels":["reserved:host"]}`, 40001}
	onHost := db
	onHost.json = strings.Replace(db.json, "{", `{"ID":7,`, 1)
	socket := func(point string, to end, more string) string {
		from := web
		from.port = 0
		return flow("TRACED", from, to, "",
			more+`"Type":"SOCK","socket_cookie":"12","sock_xlate_point":"SOCK_XLATE_POINT_`+point+`_DIRECTION_FWD",`)
	}
	works := flow("FORWARDED", web, db, syn, "") + flow("FORWARDED", db, web, synAck, `"is_reply":true,`)
	for _, c := range []struct {
		name, text string
		want       []string
	}{
		{"many packets are one connection", works + works + flow("FORWARDED", web, db, ack, ""),
			[]string{"allowed shop/web -> shop/db TCP/8080 x1"}},
		{"only a reply was seen, from the higher port", flow("FORWARDED", high, web, ack, `"is_reply":true,`),
			[]string{"allowed shop/web -> shop/db TCP/50051 x1"}},
		{"one node forwards, and the other drops",
			works + flow("FORWARDED", web, high, syn, "") + flow("DROPPED", web, high, syn, ""),
			[]string{"allowed shop/web -> shop/db TCP/8080 x1", "dropped shop/web -> shop/db TCP/50051 x1"}},
		{"a late packet is dropped", works + flow("DROPPED", db, web, ack, ""),
			[]string{"allowed shop/web -> shop/db TCP/8080 x1"}},
		{"audit mode", flow("AUDIT", web, db, syn, "") + works, []string{"audited shop/web -> shop/db TCP/8080 x1"}},
		{"a Service by its packets", flow("FORWARDED", web, service, syn, toDB) + works,
			[]string{"allowed shop/web -> shop/db TCP/8080 x1 by shop/db:80"}},
		{"a Service at the socket", socket("PRE", service, toDB) + socket("POST", db, "") + works,
			[]string{"allowed shop/web -> shop/db TCP/8080 x1 by shop/db:80"}},
		{"the client's port is used again, hours later", flow("FORWARDED", web, service, syn, toDB) + works +
			strings.ReplaceAll(flow("FORWARDED", web, high, syn, ""), "T10:", "T14:"),
			[]string{"allowed shop/web -> shop/db TCP/8080 x1 by shop/db:80",
				"allowed shop/web -> shop/db TCP/50051 x1"}},
		{"a probe of the kubelet", flow("FORWARDED", host, onHost, syn, ""),
			[]string{"allowed node/10.0.0.254 -> shop/db TCP/8080 x1 local"}},
	} {
		g := NewWithT(t)
		r, err := read(c.text)
		g.Expect(err).NotTo(HaveOccurred(), c.name)
		g.Expect(connections(r)).To(Equal(c.want), c.name)
	}

	// A Pod that Cilium does not manage has labels, although Hubble shows none. Other flows may show them.
	g := NewWithT(t)
	unmanaged := db
	unmanaged.json = `{"ID":7,"identity":3,"namespace":"shop","pod_name":"db","labels":["reserved:unmanaged"]}`
	r, err := read(flow("FORWARDED", web, unmanaged, syn, ""))
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(r.Gaps).To(ContainElement(HavePrefix("it has no flow from the node of shop/web-")))
	g.Expect(r.Workloads).To(Equal([]flowrecord.Workload{{Namespace: "shop", Kind: "Deployment", Name: "web",
		Labels: map[string]string{"app": "web"}, NamespaceLabels: map[string]string{"team": "a"}}}))
	r, err = read(flow("FORWARDED", web, unmanaged, syn, "") + works)
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(r.Workloads[0].Labels).To(Equal(map[string]string{"app": "db"}))
}
