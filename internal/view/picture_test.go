package view_test

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"towtank/internal/try/format"
	"towtank/internal/try/plan"
	"towtank/internal/try/reach"
	"towtank/internal/view"
	"towtank/scenarios/lang"
	"towtank/scenarios/report/record"
	"towtank/scenarios/runner"
)

var shots = flag.String("shots", "", "write what the tests see to PNG files in this `directory`")

func (p page) shot(name string) {
	p.t.Helper()
	if *shots == "" {
		return
	}
	p.wait("!document.querySelector('.dot')")
	png, err := p.Screenshot(false)
	p.ok(err)
	p.ok(os.WriteFile(filepath.Join(*shots, name+".png"), png, 0o644))
}

func (p page) want(expression, want string) {
	p.t.Helper()
	if got := p.text(expression); got != want {
		p.t.Errorf("%s: found %q, want %q", expression, got, want)
	}
}

// waitVisible waits until an element is inside the window, and no other element covers its middle.
func (p page) waitVisible(selector string) {
	p.t.Helper()
	p.wait(fmt.Sprintf(`((e, r = e.getBoundingClientRect()) => r.top >= 0 && r.bottom <= innerHeight &&
		e.contains(document.elementFromPoint(r.x + r.width / 2, r.y + r.height / 2)))(document.querySelector(%q))`,
		selector))
}

func (p page) paste(manifests string) {
	p.t.Helper()
	p.press("Paste manifests")
	p.do("document.getElementById('manifests').value = " + quote(manifests))
	p.do("towtankPage.pasted = null")
	p.press("Run it")
	p.wait("towtankPage.pasted && towtankPage.table")
	p.press("Table")
	p.wait("document.querySelector('#cells td button')")
}

// edit changes the text of the open file.
func (p page) edit(change string) {
	p.t.Helper()
	p.do("((s) => { s.value = " + change + "; s.dispatchEvent(new Event('input')); })" +
		"(document.getElementById('source'))")
}

// cell clicks the first cell of a row, and waits for its packet.
func (p page) cell(row string) {
	p.t.Helper()
	p.do(fmt.Sprintf(`towtankPage.packet = null, [...document.querySelectorAll('#cells tbody th')]
		.find((h) => h.textContent === %q).parentNode.querySelector('button').click()`, row))
	p.wait("towtankPage.packet")
}

// shop returns twelve workloads with a Service each. One selector has a typo, and one workload connects to a closed
// port.
func shop(replicas, nodes int) string {
	var b strings.Builder
	for i := range nodes {
		fmt.Fprintf(&b, "apiVersion: v1\nkind: Node\nmetadata: {name: worker-%d}\n---\n", i+1)
	}
	for _, name := range strings.Fields(`accounts basket billing catalogue checkout currencies frontend mailer
		recommendations reviews shipping warehouse`) {
		selector := name
		port := 8080
		kind := "ClusterIP"
		switch name {
		case "mailer":
			selector = "mialer"
		case "shipping":
			port = 8081
		case "frontend":
			kind = "NodePort"
		}
		fmt.Fprintf(&b, `apiVersion: apps/v1
kind: Deployment
metadata: {name: %[1]s}
spec:
  replicas: %[2]d
  selector: {matchLabels: {app: %[1]s}}
  template:
    metadata: {labels: {app: %[1]s}}
    spec: {containers: [{name: c, image: shop, ports: [{containerPort: 8080}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: %[1]s}
spec: {type: %[3]s, selector: {app: %[4]s}, ports: [{port: 80, targetPort: %[5]d}]}
---
`, name, replicas, kind, selector, port)
	}
	return b.String()
}

// tryTable returns the plan and the table that towtank try produces for manifests.
func tryTable(t *testing.T, manifests string) (*plan.Plan, *format.Table) {
	t.Helper()
	p, err := plan.New("", lang.Manifest{Name: "manifests", Data: []byte(manifests)})
	if err != nil {
		t.Fatal(err)
	}
	live, err := reach.Build(p, 1)
	if err != nil {
		t.Fatal(err)
	}
	table, err := reach.Find(live, reach.Options{Plan: p})
	if err != nil {
		t.Fatal(err)
	}
	return p, table
}

const verdict = "document.getElementById('verdict').textContent"

// Pasted manifests get the same table as in towtank try. Each cell's packet has the cell's verdict, a shared link keeps
// the table, and the table is updated after an edit.
func TestPastedManifestsGetTheTableOfTry(t *testing.T) {
	p := openScenario(t, "x.scenario", "nodes n1\n")
	p.paste(shop(1, 0))
	_, table := tryTable(t, shop(1, 0))
	want, err := json.Marshal(table)
	p.ok(err)
	p.want("JSON.stringify(towtankPage.table) === JSON.stringify("+string(want)+")", "true")
	p.want("document.querySelectorAll('#cells tbody th').length", fmt.Sprint(len(table.Rows)))
	p.want("document.querySelector('#cells tbody th').textContent", "Service default/mailer:80/tcp")
	p.wait(verdict + " === '2 targets not reached'")
	p.want(`document.querySelector('#cells .reason').textContent.includes('app=mialer')`, "true")

	var wrong []string
	p.ok(p.Eval(`(async () => {
		const wrong = [];
		for (const cell of document.querySelectorAll("#cells td.result button")) {
			towtankPage.packet = null;
			cell.click();
			while (!towtankPage.packet) await new Promise((r) => setTimeout(r, 2));
			if ((towtankPage.packet.verdict === "ok") !== cell.textContent.startsWith("✓")) wrong.push(cell.title);
		}
		return wrong;
	})()`, &wrong))
	if len(wrong) > 0 {
		t.Errorf("packets fare otherwise than their cells: %q", wrong)
	}
	p.cell("Service default/shipping:80/tcp")
	p.want("document.querySelector('.hops .bad p').textContent", "default/shipping-0 refuses the connection")
	p.shot("shop")
	newAxe(t).check(p, "a table")

	p.wait("location.hash.startsWith('#run=')")
	p.do("towtankPage.table = null, location.reload()")
	p.wait("globalThis.towtankPage?.table?.ok === false")
	p.press("pasted.yaml")
	p.edit("s.value.replace('mialer', 'mailer').replace('8081', '8080')")
	p.wait("towtankPage.table?.ok && " + verdict + " === 'everything holds'")
}

// Any scenario has a table on request, with a column for each client while they fit.
func TestTableOfAScenario(t *testing.T) {
	p := openScenario(t, "x.scenario", failingScenario)
	p.press("Table")
	p.wait("document.querySelector('#cells td button')")
	p.want("[...document.querySelectorAll('#cells thead th')].map((h) => h.textContent)",
		`To \ From,client,web`)
	p.shot("wide")
}

// The report of try has its table, and a cell leads to the recorded packet.
func TestReportHasTheTable(t *testing.T) {
	made, table := tryTable(t, shop(1, 0))
	made.File = table.WithProbes(made.File, true)
	text := string(made.File.Format())
	r := record.New(made.File, text)
	run(t, text, r, r.Watch(runner.Options{Seed: 1, NoEnd: true, NoInvariants: true}))
	r.Run.Table, _ = json.Marshal(table)
	p := open(t)
	p.ok(p.Open("file://" + report(t, "try", []*record.Run{r.Run})))
	p.wait("document.querySelector('#map .box')")
	p.press("Table")
	p.cell("Service default/basket:80/tcp")
	p.want("towtankPage.packet.backend", "default/basket-0")
	p.cell("Service default/mailer:80/tcp")
	p.press("Show it in the cluster")
	p.want("document.querySelectorAll('#board .ends.reject, .hops .bad.reject').length", "2")
	p.want(verdict, "2 targets not reached")
	p.shot("report")
}

// The marker in the picture and the red hop in the list show where a packet is stopped. An answered packet has neither.
func TestPacketsAreMarkedWhereTheyEnd(t *testing.T) {
	p := openScenario(t, "x.scenario", failingScenario)
	p.do("document.getElementById('motion').checked = false")
	for i, x := range []struct{ to, sign, stop, at string }{
		{"default/web", "", "", ""},
		{"svc/default/web", "ends reject", "n1", `[data-box="node/n1"] .switch`},
		{"default/web:99", "ends reject", "default/web", `[data-id="pod/default/web"]`},
		{"default/web:99/udp", "ends reject", "default/web", `[data-id="pod/default/web"]`},
		{"node/n2:99", "ends reject", "n2", `[data-box="node/n2"] .switch`},
		{"10.96.0.99:80", "ends drop", "n1", `[data-box="node/n1"] .switch`},
	} {
		p.do(fmt.Sprintf(`towtankPage.packet = null, document.getElementById('from').value = 'default/client',
			document.getElementById('to').value = %q`, x.to))
		p.press("Send a packet")
		p.wait("towtankPage.packet")
		p.want("[...document.querySelectorAll('#board .ends')].map((e) => e.getAttribute('class'))", x.sign)
		p.want("[...document.querySelectorAll('.hops .bad b')].map((e) => e.textContent)", x.stop)
		p.want("document.querySelectorAll('#board .there .arrow').length > 0", "true")
		if x.at != "" {
			p.want(fmt.Sprintf(`((a, b) => a.left < b.right && b.left < a.right && a.top < b.bottom &&
				b.top < a.bottom)(
				...['#board .ends', %q].map((s) => document.querySelector(s).getBoundingClientRect()))`, x.at), "true")
		}
		p.shot(fmt.Sprint("end-", i))
	}
	p.waitVisible("#legend")
}

// The cluster fills most of a laptop's width, and the sender and the packet's verdict are visible at every screen size.
func TestSenderStaysInSight(t *testing.T) {
	p := openScenario(t, "x.scenario", "nodes n1\n")
	for _, x := range []struct{ replicas, nodes int }{{1, 0}, {5, 30}} {
		p.paste(shop(x.replicas, x.nodes))
		p.press("Cluster")
		for _, size := range [][2]int{{1440, 900}, {1280, 650}, {390, 844}} {
			p.ok(p.Size(size[0], size[1], size[0] == 1280))
			p.wait(fmt.Sprint("innerWidth === ", size[0]))
			p.want("document.getElementById('stage').offsetWidth / innerWidth > 0.55", "true")
			p.do(`towtankPage.packet = null, document.getElementById('from').value = 'default/warehouse-0',
				document.getElementById('to').value = 'svc/default/shipping'`)
			p.press("Send a packet")
			p.wait("towtankPage.packet")
			p.waitVisible(`[data-id="pod/default/warehouse-0"]`)
			p.waitVisible("#answer")
			p.want("document.documentElement.scrollWidth <= innerWidth", "true")
			p.shot(fmt.Sprintf("sender-%d-%d", x.nodes, size[0]))
		}
	}
}

// On a phone, a selected node's buttons are visible, however many nodes follow it.
func TestButtonsOfANodeOnAPhone(t *testing.T) {
	const sixNodes = "nodes n1 n2 n3 n4 n5 n6\nfor K in 1..6 {\n  pod default/p$K node=n$K\n}\nsettle\n"
	p := openScenario(t, "x.scenario", sixNodes)
	p.ok(p.Size(390, 844, false))
	p.wait("innerWidth === 390")
	p.click("node/n4")
	p.waitVisible(`[data-id="node/n4"]`)
	p.waitVisible(".deeds button:first-child")
	p.waitVisible(".deeds button:last-child")
	p.shot("phone")
	newAxe(t).check(p, "the buttons of a node")
	p.do("document.querySelector('.sheet button').click()")
	p.waitVisible("#clock")
}

// After a syntax error, the cluster is marked as stale until the scenario runs again.
func TestClusterLooksStaleAfterAMistake(t *testing.T) {
	p := openScenario(t, "x.scenario", small+"probe default/a -> default/b\n")
	const look = "[document.getElementById('board').inert, getComputedStyle(document.getElementById('board')).opacity]"
	p.edit("s.value + 'probee\\n'")
	p.wait("document.getElementById('stale').textContent.includes('Line 6 has a mistake')")
	p.waitVisible("#stale")
	p.want(look, "true,0.4")
	p.want(verdict, "")
	p.shot("stale")
	p.edit("s.value.replace('probee', '')")
	p.wait(verdict + " === 'everything holds'")
	p.want(look, "false,1")
}

// A run that would take hours is cancelled when its client disconnects, and the next request is answered.
func TestRunEndsWhenItsClientLeaves(t *testing.T) {
	h, err := view.Handler(nil)
	if err != nil {
		t.Fatal(err)
	}
	ask := func(ctx context.Context, source string) string {
		body := `{"do":"run","file":"x","seed":1,"source":` + quote(source) + "}"
		w := httptest.NewRecorder()
		h.ServeHTTP(w,
			httptest.NewRequestWithContext(ctx, http.MethodPost, "http://localhost:1/tank", strings.NewReader(body)))
		return w.Body.String()
	}
	ctx, leave := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer leave()
	got := ask(ctx, "nodes n1 n2 n3\nfor K in 1..90000 {\n  advance 600s\n}\n")
	if !strings.Contains(got, context.DeadlineExceeded.Error()) {
		t.Errorf("found %.200s", got)
	}
	if got := ask(t.Context(), small); !strings.Contains(got, `"result":"pass"`) {
		t.Errorf("the next run: found %.200s", got)
	}
}

// A connection that a policy blocks is not a failure, and its packet's trace ends with the policy's name.
func TestBlockedCells(t *testing.T) {
	p := openScenario(t, "x.scenario", "nodes n1\n")
	p.paste(strings.NewReplacer("mialer", "mailer", "8081", "8080").Replace(shop(1, 0)) + `
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: mailer}
spec: {podSelector: {matchLabels: {app: mailer}}, ingress: [{from: [{podSelector: {matchLabels: {app: shipping}}}]}]}
`)
	p.wait("towtankPage.table.ok && " + verdict + " === 'everything holds'")
	p.do("towtankPage.packet = null, document.querySelector('#cells td.blocked button').click()")
	p.wait("towtankPage.packet")
	p.want(`document.querySelector('.hops .bad p').textContent.includes('NetworkPolicy default/mailer denies ingress')`,
		"true")
	p.want(`document.getElementById('reach').textContent.includes('All targets are reached, or blocked by')`, "true")
	// The compact form names every client that gets through, and says how many do not.
	p.want(`[...[...document.querySelectorAll('#cells.compact tbody')]
		.find((b) => b.textContent.startsWith('Service default/mailer')).querySelectorAll('.result, .clients')]
		.map((td) => td.textContent.trim().replace(/ [(].*/, ''))`, "✓,mailer shipping,blocked,10 workloads")
	p.shot("blocked")
	newAxe(t).check(p, "a table with policies")
}
