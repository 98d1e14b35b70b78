package view_test

import (
	"bytes"
	"compress/flate"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"towtank/internal/try/facts"
	"towtank/internal/try/format"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/scenarios/lang"
	"towtank/scenarios/report/record"
)

// policyManifests returns three workloads with policies. Everything reaches web, web reaches api, and only client
// reaches db.
func policyManifests(client string) string {
	var b strings.Builder
	for _, name := range []string{"web", "api", "db"} {
		fmt.Fprintf(&b, `---
apiVersion: apps/v1
kind: Deployment
metadata: {name: %[1]s}
spec:
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec: {containers: [{name: c, image: shop, ports: [{containerPort: 8080}]}]}
`, name)
	}
	for _, rule := range [][2]string{{"api", "web"}, {"db", client}} {
		fmt.Fprintf(&b, `---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: %[1]s}
spec: {podSelector: {matchLabels: {app: %[1]s}}, ingress: [{from: [{podSelector: {matchLabels: {app: %[2]s}}}]}]}
`, rule[0], rule[1])
	}
	return b.String()
}

// mouse clicks the middle of an element with real mouse events, so the click misses if another element covers it.
func (p page) mouse(selector string) {
	p.t.Helper()
	var at struct{ X, Y float64 }
	p.ok(p.Eval(fmt.Sprintf(`((e) => {
		e.scrollIntoView({block: "center", inline: "center"});
		const r = e.getBoundingClientRect();
		return {x: r.x + r.width / 2, y: r.y + r.height / 2};
	})(document.querySelector(%q))`, selector), &at))
	for _, kind := range []string{"mousePressed", "mouseReleased"} {
		event := map[string]any{"type": kind, "x": at.X, "y": at.Y, "button": "left", "clickCount": 1}
		p.ok(p.Call("Input.dispatchMouseEvent", event, nil))
	}
}

func (p page) key(name string) {
	p.t.Helper()
	p.ok(p.Call("Input.dispatchKeyEvent", map[string]any{"type": "keyDown", "key": name}, nil))
}

// titles returns the sorted titles of the map elements that match selector.
func (p page) titles(selector string) (list []string) {
	p.t.Helper()
	p.ok(p.Eval(fmt.Sprintf("[...document.querySelectorAll(%q)].map((e) => e.firstChild.textContent)", selector),
		&list))
	slices.Sort(list)
	return list
}

func (p page) wantTitles(selector string, want ...string) {
	p.t.Helper()
	if got := p.titles(selector); !slices.Equal(got, want) {
		p.t.Errorf("%s: found %q, want %q", selector, got, want)
	}
}

// wantPacket waits for a packet, checks its sender, its verdict and a part of its reason, and then closes it.
func (p page) wantPacket(from, verdict, reason string) {
	p.t.Helper()
	p.wait("towtankPage.packet")
	p.want("[towtankPage.packet.from, towtankPage.packet.verdict]", from+","+verdict)
	p.want(fmt.Sprintf("document.getElementById('details').innerText.split(%q).length - 1", reason), "1")
	p.key("Escape")
	p.wait("!towtankPage.packet")
}

func box(name string) string { return fmt.Sprintf("#map .box[data-node='default/%s'] text", name) }

// A change moves the access to db from api to web. The map shows the change, and each packet's verdict matches its
// arrow.
func TestMapOfAChange(t *testing.T) {
	p := openScenario(t, "x.scenario", "nodes n1\n")
	p.press("Paste manifests")
	p.do("document.getElementById('compare').open = true")
	p.do("document.getElementById('manifests').value = " + quote(policyManifests("web")))
	p.do("document.getElementById('earlier').value = 'kind: [Pod'")
	p.press("Run it")
	p.wait("document.getElementById('paste-error').textContent.includes('earlier manifests')")
	p.do("document.getElementById('earlier').value = " + quote(policyManifests("api")))
	p.press("Run it")
	p.wait("document.querySelector('#map .link')")
	p.wantTitles("#map .link.lost", "api → db on 8080: lost")
	p.wantTitles("#map .link.gained", "web → db on 8080: gained")
	p.want("document.getElementById('reach-note').textContent", "1 connection lost, 1 connection gained.")
	p.want("document.querySelectorAll('#map .box.assumed').length", "1")
	axe := newAxe(t)

	for _, width := range []int{1366, 390} {
		p.ok(p.Size(width, 768, width == 390))
		p.wait(fmt.Sprintf("innerWidth === %d && Boolean(document.querySelector('#map .column')) === %t",
			width, width == 390))
		p.want("document.documentElement.scrollWidth <= innerWidth", "true")
		axe.check(p, "a map")
		p.mouse("#map .ports.lost")
		p.wantPacket("default/api-0", "drop", "NetworkPolicy default/db denies ingress")
		p.mouse("#map .ports.gained")
		p.wantPacket("default/web-0", "ok", "default/db-0 answered")
		p.mouse(box("db"))
		p.wantTitles("#map .link.lit", "api → db on 8080: lost", "db → web on 8080: allowed",
			"web → db on 8080: gained")
		p.mouse(box("api")) // no arrow leads there
		p.wantPacket("default/db-0", "drop", "NetworkPolicy default/api denies ingress")
	}

	p.do("document.querySelector(\"#map [data-node='default/web']\").focus()")
	for _, name := range []string{"Enter", "ArrowDown", "Enter"} {
		p.key(name)
	}
	p.wantPacket("default/web-0", "ok", "default/api-0 answered")

	p.wait("location.hash.startsWith('#run=')")
	p.do("towtankPage.table = null, location.reload()")
	p.wait("globalThis.towtankPage?.table && document.querySelector('#map .link.lost')")

	// A link of an earlier release has a table without a map.
	var link bytes.Buffer
	z, err := flate.NewWriter(&link, flate.BestSpeed)
	p.ok(err)
	p.ok(json.NewEncoder(z).Encode([]any{"old.scenario", failingScenario, 1, 1, json.RawMessage(`{"ok": false,
		"clients": [{"name": "default/client", "workload": "Pod default/client", "pods": 1}], "reasons": ["A typo."],
		"rows": [{"to": "Service default/web:80/tcp", "outside": {"verdict": "none", "text": "-"}, "inside": {
			"verdict": "unreached", "text": "✗ (1)", "reasons": [1],
			"probe": {"to": "svc/default/web", "verdict": "reject"}
		}}]}`)}))
	p.ok(z.Close())
	p.do("location.hash = '#run=" + base64.RawURLEncoding.EncodeToString(link.Bytes()) + "'")
	p.wait("towtankPage.name === 'old.scenario' && document.querySelector('#cells td.unreached button')")
	p.mouse("#cells td.unreached button")
	p.wantPacket("default/client", "reject", "selector app=webb matches no Pod")
}

// A report has a packet for each arrow, even where its table has a single packet for all clients with the same result.
func TestReportHasThePacketsOfArrows(t *testing.T) {
	var plans [2]*plan.Plan
	for i, client := range []string{"warehouse", "web"} {
		var err error
		manifests := lang.Manifest{Name: client, Data: []byte(shop(1, 0) + policyManifests(client))}
		if plans[i], err = plan.New("", manifests); err != nil {
			t.Fatal(err)
		}
	}
	table, _, err := reach.Diff(plans[0], plans[1], 1, "")
	if err != nil {
		t.Fatal(err)
	}
	text := string(table.WithProbes(plans[1].File, true).Format())
	for _, e := range table.Map.Edges {
		if e.Probe != nil && !strings.Contains(text, fmt.Sprintf("probe %s -> %s expect ", e.Probe.From, e.Probe.To)) {
			t.Errorf("the arrow from %s to %s has no packet", e.From, e.To)
		}
	}
	if want := "probe default/warehouse-0 -> default/db-0:8080/tcp expect drop"; !strings.Contains(text, want) {
		t.Errorf("the lost connection has no packet: want %q", want)
	}
}

// behindBoxes counts the arrows that pass behind a box.
const behindBoxes = `[...document.querySelectorAll('#map .link .line')].filter((line) => {
	const boxes = [...document.querySelectorAll('#map .box rect')].map((e) => e.getBBox());
	return Array.from({length: line.getTotalLength() / 10}, (_, i) => line.getPointAtLength(10 * i)).some(({x, y}) =>
		boxes.some((b) => x > b.x + 1 && x < b.x + b.width - 1 && y > b.y + 1 && y < b.y + b.height - 1));
}).length`

// Forty clients reach a port that is open to other namespaces, and one of them reaches another port. Their names differ
// only in the middle.
func TestMapOfAnOpenPort(t *testing.T) {
	graph := &format.Map{Nodes: []format.Node{
		{ID: "a/db", Name: "db", Namespace: "a", Kind: "workload"},
		{ID: "stranger", Name: "pod", Namespace: "other", Kind: "workload", Assumed: true, Anyone: true},
	}, Edges: []format.Edge{{From: "stranger", To: "a/db", Ports: []string{"9100/tcp"}, Verdict: facts.Reached}}}
	for i := range 40 {
		name := fmt.Sprintf("a-very-long-release-name-%d-of-a-controller", i)
		graph.Nodes = append(graph.Nodes, format.Node{ID: "a/" + name, Name: name, Namespace: "a", Kind: "workload"})
		graph.Edges = append(graph.Edges,
			format.Edge{From: "a/" + name, To: "a/db", Ports: []string{"9100/tcp"}, Verdict: facts.Reached})
	}
	graph.Edges[1].Ports = []string{"5432/tcp", "9100/tcp"}
	table, err := json.Marshal(format.Table{Clients: []format.Client{}, Rows: []format.Row{}, Map: graph})
	if err != nil {
		t.Fatal(err)
	}
	p := open(t)
	p.ok(p.Open("file://" + report(t, "try", []*record.Run{{File: "open.yaml", Table: table}})))
	p.wait("document.querySelector('#map .box')")
	p.wantTitles("#map .link", "a-very-long-release-name-0-of-a-controller → db on 5432, 9100: allowed")
	p.want("[...document.querySelectorAll('#map .badge text')].map((e) => e.textContent)", "from any namespace: 9100")
	p.want("new Set([...document.querySelectorAll('#map .box > text')].map((e) => e.textContent)).size", "42")
	p.mouse("#map [data-node='a/db'] text")
	p.want("document.querySelector('#details h3').textContent", "Connections from (41)")
}

// A report draws a hundred workloads offline: no box covers another, names stay text, and the filter keeps the peers.
func TestMapOfManyWorkloads(t *testing.T) {
	const markup = "<img src=x>"
	graph := &format.Map{Nodes: []format.Node{{ID: "outside", Name: markup, Kind: "outside"}}}
	id := func(i int) string { return fmt.Sprintf("ns%d/app%02d", i/10, i) }
	connect := func(from, to string, verdict facts.Verdict) {
		graph.Edges = append(graph.Edges, format.Edge{From: from, To: to, Ports: []string{"80/tcp"}, Verdict: verdict})
	}
	for i := range 100 {
		namespace, name, _ := strings.Cut(id(i), "/")
		graph.Nodes = append(graph.Nodes, format.Node{ID: id(i), Name: name, Namespace: namespace, Kind: "workload"})
		// Each namespace is a tree, whose root receives connections from the previous namespace.
		if k := i % 10; k > 0 {
			connect(id(i-k+(k-1)/3), id(i), facts.Reached)
		} else if i > 0 {
			connect(id(i-1), id(i), facts.Reached)
		}
	}
	connect("*", "outside", facts.Unknown)
	connect("ns5/*", id(55), facts.Unreached)
	found := format.Table{Clients: []format.Client{}, Rows: []format.Row{}, Reasons: []string{}, Map: graph}
	table, err := json.Marshal(found)
	if err != nil {
		t.Fatal(err)
	}
	p := open(t)
	p.ok(p.Open("file://" + report(t, "try", []*record.Run{{File: "many.yaml", Table: table}})))
	p.wait("document.querySelector('#map .box')")
	p.want("['.box', '.link'].map((s) => document.querySelectorAll('#map ' + s).length)", "11,9")
	p.wantTitles("#map .badge", markup+": ? unknown: 1", "ns5: ✗ fails: 1")
	newAxe(t).check(p, "an overview")
	p.mouse("#map [data-node='namespace ns5'] text")
	p.want("[document.getElementById('map-namespace').value, document.querySelectorAll('#map .link').length]", "ns5,11")
	p.do("document.getElementById('map-namespace').value = ''")
	p.do("document.getElementById('map-namespace').onchange()")
	p.mouse("#map-collapse")
	p.want(behindBoxes, "0")
	p.want("['.box', '.link', 'img'].map((s) => document.querySelectorAll('#map ' + s).length)", "101,99,0")
	p.want("document.querySelector('#map [data-node=outside] text').textContent", markup)
	p.want("[...document.querySelectorAll('#map .badge text')].map((e) => e.textContent)",
		"? from all: 80,✗ from all in ns5: 80")
	p.want(`[...document.querySelectorAll('#map .box rect')].map((e) => e.getBoundingClientRect()).some((a, i, all) =>
		all.slice(0, i).some((b) => a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom))`,
		"false")
	const scrolls = `((e) => e.scrollWidth > e.clientWidth || e.scrollHeight > e.clientHeight)(
		document.getElementById('map'))`
	p.press("Fit")
	p.want(scrolls, "false")
	p.mouse("#map-in")
	p.want(scrolls, "true")
	p.mouse("#map-name")
	p.ok(p.Call("Input.insertText", map[string]any{"text": "app52"}, nil))
	p.wait("!document.querySelector(\"#map [data-node='ns0/app00']\")")
	p.wantTitles("#map .badge", "every workload in ns5 → ns5/app55 on 80: fails",
		"every workload → "+markup+" on 80: unknown")
	p.wantTitles("#map .link", "ns5/app50 → ns5/app52 on 80: allowed", "ns5/app52 → ns5/app57 on 80: allowed",
		"ns5/app52 → ns5/app58 on 80: allowed", "ns5/app52 → ns5/app59 on 80: allowed")
	for _, r := range p.Requests() {
		if !strings.HasSuffix(r, "/run.html") && !strings.HasPrefix(r, "data:") && r != "about:blank" {
			t.Errorf("the report asked for %s", r)
		}
	}
}
