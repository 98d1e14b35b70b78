package runner_test

import (
	"bytes"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
)

// shop is the cluster of the tests in this file and in subjectuses_test.go. A client on n1 reaches a server on n2
// through a Service, and the outside through an Egress IP on n2. n3 is spare.
const shop = `nodes n1 n2 n3
label node/n2 egress=yes
external ext
pod default/client node=n1 app=client
pod default/web node=n2 app=web
apply shop.yaml
settle
`

// shopFiles holds the manifests that a test's lines may name. Only those that it names are embedded.
var shopFiles = map[string]string{
	"shop.yaml": `apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  type: LoadBalancer
  externalTrafficPolicy: Local
  healthCheckNodePort: 31000
  selector: {app: web}
  ports: [{port: 80, targetPort: 8080}]
---
apiVersion: crd.antrea.io/v1beta1
kind: ExternalIPPool
metadata: {name: pool}
spec: {ipRanges: [{start: 172.18.0.50, end: 172.18.0.59}], nodeSelector: {matchLabels: {egress: "yes"}}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: out}
spec: {appliedTo: {podSelector: {matchLabels: {app: client}}}, externalIPPool: pool}
`,
	"deny.yaml": `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {matchLabels: {app: web}}}
`,
	"deny-db.yaml": `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {matchLabels: {app: db}}}
`,
	"manual.yaml":   "{apiVersion: v1, kind: Service, metadata: {name: manual}, spec: {ports: [{port: 80}]}}\n",
	"bad-port.yaml": "{apiVersion: v1, kind: Service, metadata: {name: bad}, spec: {ports: [{port: 70000}]}}\n",
	"bad-key.yaml":  "{apiVersion: v1, kind: Service, metadata: {name: bad}, spec: {prots: [{port: 70000}]}}\n",
	"api.yaml": `apiVersion: apps/v1
kind: Deployment
metadata: {name: api}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: main, image: main, lifecycle: {preStop: {sleep: {seconds: 3}}}}]}
`,
}

// verdicts records the reasons with which lines have failed for lack of a subject.
type verdicts struct {
	runner.Observer
	reasons []string
}

func (v *verdicts) Step(s runner.Step) {
	v.Observer.Step(s)
	if s.NoSubject != "" {
		v.reasons = append(v.reasons, s.NoSubject)
	}
}

// judged is the result of runInShop.
type judged struct {
	// outcome is "pass", "fail" or "invalid", followed by the reasons of the lines without a subject.
	outcome string
	report  string
}

// runInShop runs the lines in the cluster shop. It leaves out the invariants, so that only the lines can fail.
func runInShop(options, lines string) judged {
	text := "\n" + shop + lines + "\n"
	if options != "" {
		text = "option " + options + text
	}
	for _, name := range regexp.MustCompile(`[a-z-]+\.yaml`).FindAllString(text, -1) {
		if marker := "-- " + name + " --\n"; shopFiles[name] != "" && !strings.Contains(text, marker) {
			text += marker + shopFiles[name]
		}
	}
	f, err := lang.Parse("shop.scenario", []byte(text))
	if err != nil {
		return judged{"invalid", err.Error()}
	}
	var out bytes.Buffer
	v := &verdicts{Observer: &report.Text{W: &out}}
	end, err := runner.Run(f, runner.Options{Seed: 1, NoInvariants: true}, v)
	if err != nil {
		return judged{"invalid", err.Error()}
	}
	for _, note := range end.Notes {
		v.reasons = append(v.reasons, note.Reason)
	}
	return judged{strings.Join(slices.Insert(v.reasons, 0, string(end.Outcome)), " "), out.String()}
}

const (
	toWeb       = "default/client -> svc/default/web"
	secondWeb   = "pod default/web2 node=n1 app=web\nsettle\n"
	webStream   = "stream s " + toWeb + " every=100ms\nadvance 1s\n"
	outStream   = "stream s default/client -> ext every=1s\nadvance 1s\n"
	holderDies  = "node-down owner/172.18.0.50\nadvance 10s\n"
	bothInPool  = "label node/n3 egress=yes\nsettle\n"
	stickyWeb   = `patch service default/web {"spec":{"sessionAffinity":"ClientIP"}}` + "\n"
	apiRollsOut = "apply api.yaml\nsettle\n" + webStream + "patch deployment default/api "
)

// mistakes has, for each reason, lines without a subject, and honest lines that look like them.
var mistakes = []struct {
	reason          subject.Reason
	mistake, honest string
}{
	{subject.StreamNeverArrived,
		holderDies + outStream + "stream-stop s expect source=172.18.0.50",
		holderDies + outStream + "stream-stop s expect arrived=0"},
	{subject.SameByLuck,
		secondWeb + "probe " + toWeb + " sport=4000 as=first\nprobe " + toWeb + " expect same-as=first",
		stickyWeb + secondWeb + "probe " + toWeb + " as=first\nprobe " + toWeb + " expect same-as=first"},
	{subject.EndpointByLuck,
		secondWeb + "open c " + toWeb + " expect backend=default/web2",
		secondWeb + "open c " + toWeb + " expect backend=default/web|default/web2"},
	{subject.OneConnection,
		"probe " + toWeb + " expect sticky",
		stickyWeb + secondWeb + "probe " + toWeb + " count=5 expect sticky"},
	{subject.NotSent,
		"pod default/new node=n1\nprobe default/new -> default/web expect drop",
		"pod default/new node=n1\napply deny.yaml\nsettle\nprobe default/new -> default/web expect drop"},
	{subject.NotSent,
		"pod default/new node=n1\nprobe default/client -> default/new expect drop",
		"pod default/new node=n1\n[noop] probe default/client -> default/new expect drop"},
	{subject.StreamTooShort,
		"stream s " + toWeb + " every=1s\nstream-stop s expect lost=0",
		webStream + "stream-stop s expect lost=0"},
	{subject.NotSentSinceChange,
		webStream + "node-down n3\nsettle\nstream-stop s expect lost=0",
		webStream + "node-down n3\nadvance 1s\nstream-stop s expect lost=0"},
	{subject.NotSentSinceChange,
		webStream + "agent n1 restart\nstream-stop s expect lost=0",
		webStream + "agent n1 restart\nsettle\nstream-stop s expect lost=0"},
	{subject.NoArrivalSinceChange,
		outStream + holderDies + "stream-stop s expect source=172.18.0.50",
		bothInPool + outStream + holderDies + "stream-stop s expect source=172.18.0.50"},
	{subject.NoArrivalSinceChange,
		outStream + holderDies + "stream-stop s expect lost<=20",
		bothInPool + outStream + holderDies + "stream-stop s expect lost<=20"},
	{subject.NoArrivalSinceChange,
		webStream + "apply deny.yaml\nadvance 5s\nstream-stop s expect backend=default/web",
		webStream + "apply deny.yaml\nadvance 5s\nstream-stop s expect arrived<=20 backend=default/web"},
	{subject.NotSentSinceChange,
		webStream + "host n1 : ip route add blackhole 10.77.0.0/24\nstream-stop s expect lost=0",
		webStream + "host n1 : ip route show table 77\nstream-stop s expect lost=0"},
	{subject.FaultNotMet,
		webStream + "partition n1 | n2\nsettle\nheal\nadvance 1s\nstream-stop s expect lost=0",
		webStream + "partition n1 | api\nadvance 1s\nheal\nsettle\nstream-stop s expect lost=0"},
	{subject.NodeIsOff,
		"apply deny.yaml\nsettle\nnode-down n2\nprobe " + toWeb + " expect denied",
		"node-down n2\nprobe " + toWeb + " expect drop"},
	{subject.UnknownAddress,
		"probe default/client -> ext expect ok source!=172.18.0.111",
		"probe default/client -> ext expect ok source!=172.18.0.11"},
	{subject.Unsettled,
		"mark\nagent n1 restart\nexpect-writes n1 switch=0",
		"mark\nagent n1 restart\nsettle\nexpect-writes n1 switch=0"},
	{subject.NeverExisted,
		"probe " + toWeb + " expect ok backend!=default/gone",
		secondWeb + "pod-delete default/web2\nsettle\nprobe " + toWeb + " expect ok backend!=default/web2"},
	{subject.NeverExisted,
		"expect-status service default/bad count=0",
		"apply bad-port.yaml expect error\nexpect-status service default/bad count=0"},
	{subject.NeverExisted,
		"expect-status pod default/web3 count=0",
		"expect-status pod default/web2 count=0\n" + secondWeb},
	{subject.ImpossibleValue,
		"expect-records * verdict=denied count=0",
		"expect-records * verdict=dropped client.pod=client count=0"},
	{subject.ImpossibleValue,
		"expect-owner 172.18.0.150 node=none",
		"expect-owner 172.18.0.51 node=none"},
	{subject.NotComparable,
		"probe " + toWeb + " expect ok backend!=default/web:81",
		"probe " + toWeb + " expect ok backend!=default/client:8080"},
	{subject.UnknownAddress,
		"probe default/client -> 10.10.2.200 expect drop",
		"pod-delete default/web\nsettle\nprobe default/client -> 10.10.2.2 expect drop"},
	{subject.NothingArrived,
		holderDies + "probe default/client -> ext expect source!=node/n1",
		holderDies + "probe default/client -> ext expect ok|drop source!=node/n1"},
	{subject.Unsettled,
		"apply deny.yaml\nprobe " + toWeb + " expect ok",
		"apply deny.yaml\nexpect-status networkpolicy default/deny count=1\nadvance 1s\nprobe " + toWeb + " expect drop"},
	{subject.RolloutUnfinished,
		apiRollsOut + `{"spec":{"template":{"spec":{"nodeSelector":{"a":"b"}}}}}` + "\nsettle\nadvance 1s\n" +
			"stream-stop s expect lost=0",
		apiRollsOut + `{"spec":{"template":{"metadata":{"labels":{"a":"b"}}}}}` + "\nsettle\nadvance 1s\n" +
			"stream-stop s expect lost=0"},
	{subject.OtherError, "apply bad-key.yaml expect error", "apply bad-key.yaml expect error=prots"},
	{subject.NodeIsOff,
		"node-down n3\nmark\nadvance 1s\nexpect-writes n3 switch=0",
		"node-down n3\nmark\nadvance 1s\nexpect-writes * switch=0"},
	{subject.TextNeverSeen,
		"expect-dump n1 host lacks 10.77.0.0",
		"host n1 : ip route add blackhole 10.77.0.0/24\nhost n1 : ip route del blackhole 10.77.0.0/24\n" +
			"expect-dump n1 host lacks 10.77.0.0"},
	{subject.StreamUnchecked, outStream + holderDies, outStream},
	{subject.TinyDuration, "advance 30ns", "advance 1ms"},
	{subject.WrongState,
		bothInPool + holderDies + "node-up owner/172.18.0.50",
		bothInPool + "node-down owner/172.18.0.50 as=old\nadvance 10s\nnode-up old"},
	{subject.WrongState, "loss n1 n2 10\nadvance 1s\nheal", "loss n1 n2 10\nadvance 1s\nloss n1 n2 0"},
	{subject.WrongState, "agent * start", "agent n2 kill\nagent * start"},
	{subject.WrongState,
		"for K in 1..2 {\nagent n1 start\n}",
		"agent n1 kill\nfor K in 1..2 {\nagent n1 start\n}"},
	{subject.WrongState,
		"fail n1 link\npod default/new node=n1\nsettle\nagent n1 start",
		"fail n1 link mode=die\npod default/new node=n1\nsettle\nagent n1 start"},
	{subject.NeverRead, "encryption * preferred\nsettle", "encryption * preferred\nagent * restart"},
	{subject.NeverApplied, "# deny.yaml", "[netns] apply deny.yaml"},
	{subject.Unchanged, "label node/n2 egres-", "label node/n2 egress-"},
	{subject.SelectsNoPod, "apply deny-db.yaml\nsettle", "apply deny-db.yaml\nsettle\npod default/db node=n1 app=db"},
	{subject.FaultNotMet,
		"fail n1 route\nsettle\nfail n1 clear",
		"fail n1 link count=9\npod default/new node=n1\nadvance 1s\nfail n1 clear"},
	{subject.FaultNotMet,
		"partition n1 | api\npartition n3 | api\nadvance 1s",
		"partition n1 | api\nadvance 1s\npartition n3 | api\nadvance 1s"},
	{subject.FaultNotMet,
		"watch n1 hold networkpolicy\n" + secondWeb,
		"watch n1 hold networkpolicy\napply deny.yaml"},
	{subject.FaultPartlyMet,
		"fail n1 link count=99\npod default/new node=n1\nadvance 1s",
		"fail n1 link\npod default/new node=n1\nadvance 1s"},
	{subject.CutsNoLink,
		"network wan cidr=198.51.100.0/24\nexternal far net=wan\npartition n1 | far\nadvance 1s",
		"network wan cidr=198.51.100.0/24\nexternal far net=wan\npartition n1 | wan\nadvance 1s"},
	{subject.StandbyDown,
		"delete egress out\n" + bothInPool + "apply shop.yaml\npod-delete default/web\nsettle\nnode-down n2",
		bothInPool + "node-down n3"},
}

func TestLinesWithoutASubject(t *testing.T) {
	for _, c := range mistakes {
		t.Run(string(c.reason), func(t *testing.T) {
			t.Parallel()
			g := NewWithT(t)
			want := map[string]string{"fails": "fail ", "note": "pass "}[subject.Reasons()[c.reason]] + string(c.reason)
			got := runInShop("", c.mistake)
			g.Expect(got.outcome).To(Equal(want), got.report)
			got = runInShop("", c.honest)
			g.Expect(got.outcome).To(Equal("pass"), got.report)
		})
	}
}

func TestFullTableNeedsTheKernelDatapath(t *testing.T) {
	const lines = "conntrack-fill n1 600000\nprobe default/client -> default/web"
	g := NewWithT(t)
	g.Expect(runInShop("datapath=userspace", lines+" expect ok").outcome).To(Equal("pass table-not-used"))
	g.Expect(runInShop("", lines+" expect drop").outcome).To(Equal("pass"))
}

func TestLossThatOnlyAHostCommandExcuses(t *testing.T) {
	const text = "nodes n1\nexternal ext\npod default/a node=n1\nhost n1 : ip route add blackhole 172.18.0.101\nsettle\n"
	g := NewWithT(t)
	end, err := runner.Run(mustParse(t, text), runner.Options{Seed: 1}, &outcomeRecorder{})
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(end.Notes).To(ConsistOf(HaveField("Reason", string(subject.LossExcused))))
	end, err = runner.Run(mustParse(t, text+"probe default/a -> ext expect drop\n"), runner.Options{Seed: 1},
		&outcomeRecorder{})
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(end.Notes).To(BeEmpty())
}

func TestProbeIsNotComparedWithItself(t *testing.T) {
	got := runInShop("", "probe default/client -> ext as=p\nprobe "+toWeb+" as=p expect same-as=p")
	NewWithT(t).Expect(got.report).To(ContainSubstring("want the same backend as p (ext:8080)"))
}

func TestExpectDenied(t *testing.T) {
	const probe = "probe " + toWeb + " expect denied"
	g := NewWithT(t)
	g.Expect(runInShop("", "apply deny.yaml\nsettle\n"+probe).outcome).To(Equal("pass"))
	g.Expect(runInShop("", probe).report).To(ContainSubstring("want  denied\n  got   ok"))
	g.Expect(runInShop("", "node-down n2\n"+probe).report).To(ContainSubstring("no policy denies it"))
}

func TestManualListsEachReason(t *testing.T) {
	manual, err := os.ReadFile("../../docs/reference/scenarios.md")
	g := NewWithT(t)
	g.Expect(err).NotTo(HaveOccurred())
	for reason, effect := range subject.Reasons() {
		row := regexp.MustCompile("(?m)^\\|[^|]*`" + string(reason) + "`[^|]*\\| " + effect + " \\|")
		g.Expect(row.Match(manual)).To(BeTrue(), "the table has no row that says %q of %s", effect, reason)
	}
}

// n2 reaches far through the routers of public and then wan, so only public is its neighbour.
func TestPartitionNoteNamesTheFirstRouter(t *testing.T) {
	const networks = "network public cidr=203.0.113.0/24 nodes=n2 default-route=eth1\n" +
		"network wan cidr=198.51.100.0/24\nexternal far net=wan\n"
	g := NewWithT(t)
	for _, other := range []string{"far", "wan"} {
		got := runInShop("nics=2", networks+"partition n2 | "+other+"\nadvance 1s")
		g.Expect(got.outcome).To(Equal("pass cuts-no-link"), got.report)
		g.Expect(got.report).To(ContainSubstring("The first router from n2 to " + other + " is that of public"))
	}
	for _, groups := range []string{"n2 | public", "n1 | wan"} {
		got := runInShop("nics=2", networks+"partition "+groups+"\nadvance 1s")
		g.Expect(got.outcome).To(Equal("pass"), got.report)
	}
}
