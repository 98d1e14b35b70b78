package view_test

import (
	"flag"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/onsi/gomega"

	"towtank/internal/view"
	"towtank/scenarios/gallery"
	"towtank/scenarios/runner"
)

// The README's picture is a screenshot of the real page: go test ./internal/view -run Page -picture docs/page.png
var picture = flag.String("picture", "", "write a picture of the page to this `file`")

// TestPage follows a new user: paste manifests, trace a packet, kill a node, and share the link. The link must
// reproduce the same run as towtank run, and the page must not contact any other host.
func TestPage(t *testing.T) {
	p := open(t)
	url := site(t, "-quick") // make readme checks the size of the download
	p.ok(p.Open(url + "/"))
	p.wait("towtankPage.packet")
	axe := newAxe(t)
	axe.check(p, "the first example")
	if *picture != "" {
		p.writeReadmePicture(*picture)
	}
	p.press("Examples")
	axe.check(p, "the gallery")
	p.do("document.getElementById('gallery').close()")

	manifests, err := os.ReadFile("session/testdata/kubectl-get.yaml")
	p.ok(err)
	p.press("Paste manifests")
	p.do(fmt.Sprintf("document.getElementById('manifests').value = %s", quote(string(manifests))))
	axe.check(p, "the dialog to paste")
	p.press("Run it")
	p.wait("towtankPage.things.has('pod/shop/web-5d8c7b6f9-x2x4q') && document.querySelector('#map .box')")
	p.press("Cluster")

	p.click("pod/shop/debug")
	axe.check(p, "a Pod")
	p.click("service/shop/web")
	p.wait("towtankPage.packet")
	if got := p.text("document.getElementById('answer').textContent"); !strings.Contains(got, "shop/web-") ||
		!strings.Contains(got, "answered") {
		t.Errorf("the packet: found %q", got)
	}
	if n := p.text("document.querySelectorAll('.hops > li').length"); n < "4" {
		t.Errorf("found %s stops on its way there and back", n)
	}
	axe.check(p, "a packet")

	p.click("node/worker-2")
	p.press("Kill the node")
	p.wait("towtankPage.things.get('node/worker-2')?.wrong === 'off'")
	if got := p.text("document.getElementById('source').value"); !strings.Contains(got,
		"\nnode-down worker-2\nadvance 60s\n") {
		t.Errorf("the scenario does not say what was done:\n%s", got)
	}
	p.ok(p.Size(390, 844, true))
	axe.check(p, "a phone in the dark")
	p.ok(p.Size(1440, 900, false))

	p.wait("towtankPage.hash && document.getElementById('verdict').textContent !== 'checking …'")
	source := p.text("towtankPage.source")
	hash := p.text("towtankPage.hash")
	if end := run(t, source, runner.Discard{}, runner.Options{Seed: 1}); end.LogHash != hash {
		t.Errorf("the browser's run has hash %s, that of towtank run %s", hash, end.LogHash)
	}
	p.press("Copy link")
	p.wait("location.hash.startsWith('#run=')")
	link := p.text("location.href")
	p.ok(p.Open("about:blank"))
	p.ok(p.Open(link))
	p.wait("globalThis.towtankPage?.hash")
	if got := p.text("towtankPage.hash"); got != hash || p.text("towtankPage.source") != source {
		t.Errorf("the link leads to a run with hash %s, want %s", got, hash)
	}
	// A run that takes minutes must not delay the next run.
	p.do("towtankPage.load({name: 'endless', source: 'nodes n1 n2 n3\\nfor K in 1..90000 {\\n  advance 60s\\n}\\n'})")
	p.do("towtankPage.load({name: 'next', source: 'nodes n7\\n'})")
	p.wait("towtankPage.things.has('node/n7')")
	for _, r := range p.Requests() {
		if !strings.HasPrefix(r, url+"/") && !strings.HasPrefix(r, "data:") && r != "about:blank" {
			t.Errorf("the page asked for %s", r)
		}
	}
}

// An expected drop is not shown as a failure.
func TestPageShowsAnExpectedDropAsExpected(t *testing.T) {
	p := open(t)
	h, err := view.Handler(&gallery.Example{Name: "drop.scenario",
		Source: "nodes n1\npod default/a node=n1\nsettle\nprobe default/a -> 10.96.0.99:80 expect drop\n"})
	p.ok(err)
	s := httptest.NewServer(h)
	defer s.Close()
	p.ok(p.Open(s.URL + "/"))
	p.wait("towtankPage.packet")
	got := p.text("document.getElementById('answer').className + ' ' + document.getElementById('answer').textContent")
	if !strings.HasPrefix(got, "ok ") ||
		!strings.HasSuffix(got, "No Service has the address 10.96.0.99. As expected.") {
		t.Errorf("found %q", got)
	}
}

// An invalid line is marked in the editor, and the cluster stays visible.
func TestPageShowsErrorsInPlace(t *testing.T) {
	p := open(t)
	h, err := view.Handler(nil)
	p.ok(err)
	s := httptest.NewServer(h)
	defer s.Close()
	p.ok(p.Open(s.URL + "/"))
	p.wait("towtankPage.packet")
	p.do("(() => { const s = document.getElementById('source'); s.value += 'probee a -> b\\n'; " +
		"s.dispatchEvent(new Event('input')); })()")
	p.wait("document.querySelector('#problems button')")
	if got := p.text("document.querySelector('#problems').textContent"); !strings.Contains(got, "probee") ||
		!strings.Contains(got, "line ") {
		t.Errorf("found %q", got)
	}
	if p.text("document.querySelectorAll('#gutter .bad').length") != "1" ||
		p.text("document.querySelectorAll('#board .node').length") == "0" {
		t.Error("want the line marked, and the cluster still there")
	}
	newAxe(t).check(p, "an error")
}

// Each button appends lines to the scenario, which run at once. Undo removes them, and the timeline shows earlier
// states of the cluster.
func TestButtonsWriteLines(t *testing.T) {
	p := openScenario(t, "x.scenario", "# Two nodes\n# It is not much.\nnodes n1 n2\npod default/a node=n1\nsettle\n")
	if got := p.text("document.getElementById('story').textContent"); got != "Two nodes It is not much." {
		t.Errorf("what it is about: found %q", got)
	}
	for _, x := range []struct{ press, lines, state string }{
		{"Kill its agent", "agent n2 kill\nsettle\n", "agent stopped"},
		{"Start its agent", "agent n2 start\nsettle\n", ""},
		{"Kill Open vSwitch", "ovs n2 kill\nsettle\n", "Open vSwitch is down"},
		{"Start Open vSwitch", "ovs n2 start\nsettle\n", ""},
		{"Cut its link", "partition n2 | *\nadvance 60s\n", "cut off"},
		{"Mend the network", "heal\nsettle\n", ""},
		{"Delay its watch", "watch n2 hold\n", "hears of changes late"},
		{"Let it hear again", "watch n2 release\nsettle\n", ""},
		{"Add a Pod", "pod default/pod-1 node=n2\nsettle\n", ""},
		{"Kill the node", "node-down n2\nadvance 60s\n", "off"},
	} {
		before := p.text("towtankPage.source")
		p.click("node/n2")
		p.press(x.press)
		if got := p.text("document.getElementById('source').value"); got != before+x.lines {
			t.Fatalf("%s: found\n%s", x.press, got)
		}
		p.wait("towtankPage.run.source === towtankPage.source && towtankPage.at === towtankPage.frames.length - 1")
		if got := p.text("towtankPage.things.get('node/n2').wrong ?? ''"); got != x.state {
			t.Errorf("%s: the node is %q, want %q", x.press, got, x.state)
		}
	}
	if got := p.text("document.getElementById('now').textContent"); !strings.HasPrefix(got, "2 min ") {
		t.Errorf("two minutes passed, found %q", got)
	}
	p.do("(() => { const c = document.getElementById('clock'); c.value = 0; c.dispatchEvent(new Event('input')); })()")
	things := p.text("[...towtankPage.things.keys()]")
	if strings.Contains(things, "pod/") || !strings.Contains(things, "node/n2") {
		t.Errorf("at the beginning there was %s", things)
	}
	p.press("Undo")
	p.wait("towtankPage.things.get('node/n2') && !towtankPage.run.source.includes('node-down')")
}

// Opening another scenario clears the previous scenario's display, even if the previous run finishes later.
func TestPageForgetsTheScenarioBefore(t *testing.T) {
	p := openScenario(t, "failing.scenario", failingScenario)
	p.wait("document.querySelector('#problems button')")
	p.do("towtankPage.load({name: 'slow', source: 'nodes n1\\n'}), " +
		"towtankPage.load({name: 'wrong', source: 'nods n1\\n'})")
	p.wait("document.querySelector('#problems').textContent.includes('nods')")
	if got := p.text("document.getElementById('board').textContent"); !strings.HasPrefix(got, "It does not run yet") {
		t.Errorf("the whiteboard: found %q", got)
	}
	if got := p.text("document.querySelectorAll('#ticks > *, #problems > *').length"); got != "1" {
		t.Errorf("found %s marks and problems, want one", got)
	}
}

// The gallery of towtank view also lists the scenarios of other plugins' bugs, and runs them with the correct agent.
func TestGalleryHasFixedBugs(t *testing.T) {
	p := openScenario(t, "x.scenario", "nodes n1\n")
	p.wait("document.querySelectorAll('#examples .card').length === 16")
	p.press("Examples")
	p.press("Mended")
	p.wait("towtankPage.packet?.to === 'default/billing'")
	if got := p.text("document.getElementById('answer').className"); got != "ok" {
		t.Errorf("the packet's fate is %q", got)
	}
}

// The timeline stays visible on a desktop and on a phone, even if thirty nodes do not fit in the window.
func TestTimeStaysInSight(t *testing.T) {
	nodes := "nodes"
	for i := range 30 {
		nodes += fmt.Sprintf(" n%d", i+1)
	}
	pods := "\nfor K in 1..30 {\n  pod default/a$K node=n$K\n  pod default/b$K node=n$K\n}\n"
	p := openScenario(t, "x.scenario", nodes+pods)
	p.wait("towtankPage.things.has('node/n30')")
	for _, width := range []int{1440, 390} {
		p.ok(p.Size(width, 700, false))
		p.wait("document.querySelector('#board [data-id=\"node/n30\"]').getBoundingClientRect().top > innerHeight")
		p.wait("(({top, bottom}) => top > 0 && bottom <= innerHeight + 1)" +
			"(document.getElementById('clock').getBoundingClientRect())")
	}
	newAxe(t).check(p, "thirty nodes")
}

// The editor shows the syntax of the command at the cursor, and Tab completes the command.
func TestEditorKnowsTheLanguage(t *testing.T) {
	p := openScenario(t, "x.scenario", "")
	write := func(text string) {
		p.ok(p.Call("Input.insertText", map[string]any{"text": text}, nil))
	}
	hint := func(want string) {
		t.Helper()
		p.wait(fmt.Sprintf("document.getElementById('hint').textContent.includes(%q)", want))
	}
	p.do("document.getElementById('source').focus()")
	write("par")
	hint("partition")
	p.ok(p.Call("Input.dispatchKeyEvent", map[string]any{"type": "keyDown", "key": "Tab", "code": "Tab",
		"windowsVirtualKeyCode": 9}, nil))
	if got := p.text("document.getElementById('source').value.trim()"); got != "partition" {
		t.Errorf("Tab made %q", got)
	}
	hint("partition G | G…")
	newAxe(t).check(p, "a hint")
}

const movingIPScenario = `option failback=false
nodes n1 n2
settle
label node/n1 egress=yes
apply pool.yaml
settle
label node/n2 egress=yes
node-down n1
namespace unrelated
advance 5s
node-up n1
settle
label node/n2 egress-
advance 5s
probe node/n1 -> node/n2 count=2 family=v4 size=100 expect ok source=node/n1 to=node/n2 via=n1
-- pool.yaml --
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 172.18.0.50, end: 172.18.0.59}], nodeSelector: {matchLabels: {egress: "yes"}}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: all}
spec: {appliedTo: {namespaceSelector: {}}, externalIPPool: pool, egressIP: 172.18.0.50}
---
apiVersion: v1
kind: Service
metadata: {name: web, annotations: {service.antrea.io/external-ip-pool: pool}}
spec: {type: LoadBalancer, loadBalancerIP: 172.18.0.51, ports: [{port: 80}]}
`

// The timeline lists the moves of an Egress IP and a load-balancer IP, and the editor shows the whole of a long line.
func TestPageShowsMovesAndLongLines(t *testing.T) {
	g := gomega.NewWithT(t)
	p := openScenario(t, "x.scenario", movingIPScenario)
	var moves []string
	p.ok(p.Eval("[...document.querySelectorAll('#moves button')].map((b) => b.textContent)", &moves))
	const failover = ` moved from n1 to n2, (\d{3} ms|1\.\d+ s) after line 8 \(node-down\)$`
	const planned = ` moved from n2 to n1, [\d.]+ m?s after line 13 \(label\)$`
	g.Expect(moves).To(gomega.ConsistOf(
		gomega.MatchRegexp(`s · 172.18.0.50`+failover), gomega.MatchRegexp(`s · 172.18.0.51`+failover),
		gomega.MatchRegexp(`s · 172.18.0.50`+planned), gomega.MatchRegexp(`s · 172.18.0.51`+planned)))
	p.do("[...document.querySelectorAll('#moves button')].find((b) => b.textContent.includes('.50 ')).click()")
	g.Expect(p.text("towtankPage.things.get('egress/all').node")).To(gomega.Equal("n2"))

	// In a low window the text scrolls, so its height can be compared with that of the line numbers.
	p.ok(p.Size(1440, 400, false))
	p.wait("innerHeight === 400")
	const source, gutter = "document.getElementById('source')", "document.getElementById('gutter')"
	g.Expect(p.text(source + ".scrollWidth")).To(gomega.Equal(p.text(source + ".clientWidth")))
	g.Expect(p.text(source + ".scrollHeight > " + source + ".clientHeight")).To(gomega.Equal("true"))
	difference := "Math.abs(" + gutter + ".scrollHeight - " + source + ".scrollHeight)"
	g.Expect(p.text(difference + " < 5")).To(gomega.Equal("true"))
}

// The timeline shows when a failed stream lost packets. A click shows the cluster at that time, and the packet's path.
func TestPageShowsTheLossOfAStream(t *testing.T) {
	g := gomega.NewWithT(t)
	p := openScenario(t, "x.scenario", `nodes n1 n2
pod default/a node=n1
pod default/b node=n2
settle
stream s default/a -> default/b every=500ms
advance 2s
node-down n2
advance 2s
node-up n2
settle
stream-stop s expect lost=0
`)
	const loss = "document.querySelector('#moves .loss')"
	g.Expect(p.text(loss + ".textContent")).To(gomega.MatchRegexp(
		`s · stream s lost packets for 2\.\d+ s.*: after line 7 \(node-down n2\), n2 is off`))
	p.do(loss + ".click()")
	g.Expect(p.text("towtankPage.things.get('node/n2').wrong")).To(gomega.Equal("off"))
	g.Expect(p.text("document.querySelector('#details .bad b').textContent")).To(gomega.Equal("n2"))
	g.Expect(p.text("document.getElementById('answer').textContent")).To(gomega.ContainSubstring("the first 2.5s"))
}

// Each gap of a stream has a band of its own, and a gateway that has lost its router does not look healthy.
func TestPageShowsEachGapAndALostRouter(t *testing.T) {
	p := openScenario(t, "x.scenario", `option nics=2
nodes n1 n2
network public cidr=172.20.0.0/24 nodes=n2 default-route=eth1
network internet cidr=198.51.100.0/24
external far net=internet
pod default/a node=n2
settle
stream s default/a -> far every=100ms
advance 1s
partition n2/eth1 | public
advance 1s
heal
advance 1s
host n2 : ip link set eth1 down
advance 1s
stream-stop s
`)
	p.want("document.querySelectorAll('#ticks .loss').length", "2")
	p.want("document.querySelectorAll('#board .router').length", "2")
	p.want("document.querySelector('#board .nic').textContent", "eth1 · down")
	p.do("document.querySelector('#moves .loss').click()")
	p.want("towtankPage.things.get('node/n2').wrong", "lost its router")
	p.want("document.querySelector('#board .nic').textContent", "eth1 · no router")
	p.want("document.querySelectorAll('#board .wire.second.cut').length", "1")
	p.shot("lost-router")
}

// writeReadmePicture writes the README's screenshot, which shows a delivered packet.
func (p page) writeReadmePicture(file string) {
	p.t.Helper()
	p.ok(p.Call("Emulation.setDeviceMetricsOverride",
		map[string]any{"width": 1500, "height": 640, "deviceScaleFactor": 1.3, "mobile": false}, nil))
	p.click("host/ext")
	p.click("service/default/frontend")
	p.wait("towtankPage.packet?.from === 'ext'")
	p.wait("!document.querySelector('.dot')")
	png, err := p.Screenshot(false)
	p.ok(err)
	p.ok(os.WriteFile(filepath.Join("../..", file), png, 0o644))
	p.ok(p.Size(1440, 900, false))
}

// BenchmarkPage measures two delays that users notice: from opening the page to the first packet, and from an edit of
// the first scenario to its result.
func BenchmarkPage(b *testing.B) {
	p := open(b)
	url := site(b)
	first, err := os.ReadFile("../../scenarios/tour/first.scenario")
	p.ok(err)
	var opened, edited time.Duration
	edits := 0
	for b.Loop() {
		p.ok(p.Open("about:blank"))
		began := time.Now()
		p.ok(p.Open(url + "/"))
		p.wait("globalThis.towtankPage?.packet")
		opened += time.Since(began)
		p.do(fmt.Sprintf("towtankPage.took = 0, towtankPage.load({name: 'first.scenario', source: %s})",
			quote(string(first))))
		p.wait("towtankPage.took")
		for range 10 {
			var ms float64
			p.ok(p.Eval(`(async () => {
				const s = document.getElementById("source");
				towtankPage.took = 0;
				s.value += "# " + Math.random() + "\n";
				const began = performance.now();
				s.dispatchEvent(new Event("input"));
				while (!towtankPage.took) await new Promise((r) => setTimeout(r, 1));
				return performance.now() - began;
			})()`, &ms))
			edited += time.Duration(ms * float64(time.Millisecond))
			edits++
		}
	}
	b.ReportMetric(float64(opened.Milliseconds())/float64(b.N), "ms/first-packet")
	b.ReportMetric(float64(edited.Milliseconds())/float64(edits), "ms/edit")
}

// BenchmarkScrub measures the time to draw a frame of 500 Pods on 30 nodes while the user drags the timeline.
func BenchmarkScrub(b *testing.B) {
	p := open(b)
	url := site(b)
	var source strings.Builder
	source.WriteString("nodes")
	for n := range 30 {
		fmt.Fprintf(&source, " n%d", n+1)
	}
	source.WriteString(
		"\nexternal ext\napply web.yaml\nsettle\nnode-down n3\nadvance 60s\nsettle\n-- web.yaml --\n" +
			"apiVersion: apps/v1\nkind: Deployment\n" +
			"metadata: {name: web}\nspec:\n  replicas: 500\n  selector: {matchLabels: {app: web}}\n" +
			"  template: {metadata: {labels: {app: web}}, spec: {containers: [{name: c, image: nginx}]}}\n")
	p.ok(p.Open(url + "/"))
	p.wait("globalThis.towtankPage?.packet")
	p.do(fmt.Sprintf("towtankPage.took = 0, towtankPage.load({name: 'large.scenario', source: %s})",
		quote(source.String())))
	p.wait("towtankPage.took")
	var frames []float64
	for b.Loop() {
		p.ok(p.Eval(`(async () => {
			const slider = document.querySelector("input[type=range]"), out = [];
			const frame = () => new Promise(requestAnimationFrame);
			for (let i = 0; i <= 60; i++) {
				const began = await frame();
				slider.value = Number(slider.max) * (i % 20) / 20;
				slider.dispatchEvent(new Event("input", {bubbles: true}));
				out.push(await frame() - began);
			}
			return out;
		})()`, &frames))
	}
	slices.Sort(frames)
	b.ReportMetric(frames[len(frames)/2], "ms/frame")
	b.ReportMetric(frames[len(frames)-1], "ms/worst-frame")
}
