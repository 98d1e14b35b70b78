package runner_test

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"towtank/scenarios/lang"
)

// A use is a line that has a subject in the cluster shop, with the lines that it needs before and after it.
type use struct {
	before, line, after string
	// options are the options of the cluster.
	options string
	// accepted gives, for each spoilt variant of the line that still passes without a note, the reason why that is
	// right. See spoil for the keys.
	accepted map[string]string
}

// The keys of use.accepted; see spoil.
const (
	repeat = "repeat"
	n1Off  = "power off n1"
	n2Off  = "power off n2"
)

// The common reasons in use.accepted.
const (
	actsAgain   = "the command has an effect each time"
	isHarmless  = "the command only sets a switch or a checkpoint, and no result depends on how often"
	onlyAPI     = "the line is about an API object, which outlives its node"
	isOutage    = "an outage is a fair cause of this result; for a policy, there is expect denied"
	onlyShows   = "the command checks nothing"
	laterEffect = "the line takes effect when the node is back"
	otherNode   = "the line is about another node"
	anyName     = "the command may use any name or address"
	onlyLeaves  = "inject sees only whether the packet leaves the switch"
	openSet     = "the set of possible values is open, so an absent one looks like a misspelt one"
)

const (
	openWeb = "open c " + toWeb + "\n"
	denied  = "apply deny.yaml\nsettle\n"
	kubeDNS = "pod kube-system/dns node=n2 serve=53/udp\nsettle\n"
)

type reasons = map[string]string

// uses has a use of each command, and of each term of an expectation. The commands that must come before the cluster
// exists are in exemptCommands.
var uses = []use{
	{line: "external other"},
	{line: "network wan cidr=198.51.100.0/24"},
	{line: "label node/n2 egress-", accepted: reasons{n2Off: onlyAPI}},
	{line: "annotate node/n2 a=b", accepted: reasons{n2Off: onlyAPI}},
	{line: "apply deny.yaml"},
	{line: "apply manual.yaml expect ok"},
	{line: "apply bad-port.yaml expect error=70000"},
	{line: "delete service default/web", accepted: reasons{n2Off: onlyAPI}},
	{line: `patch service default/web {"spec":{"sessionAffinity":"ClientIP"}}`, accepted: reasons{n2Off: onlyAPI}},
	{line: "namespace shop", accepted: reasons{"misspell shop": anyName}},
	{line: "pod default/new node=n2", accepted: reasons{n2Off: laterEffect}},
	{before: "pod-stop default/web", line: "pod-start default/web", accepted: reasons{n2Off: laterEffect}},
	{line: "pod-stop default/web", accepted: reasons{n2Off: laterEffect}},
	{line: "pod-delete default/web", accepted: reasons{n2Off: onlyAPI}},
	{line: "pod-ready default/web false", accepted: reasons{n2Off: onlyAPI}},
	{line: "pod-terminate default/web", accepted: reasons{n2Off: onlyAPI}},
	{line: "cni check - default/web node=n2 expect ok"},
	{line: "cni check unknown default/web node=n2 expect error",
		accepted: reasons{"misspell default": anyName, "misspell web": anyName}},
	{before: "apply manual.yaml", line: "endpoints default/manual 2 node=n2", accepted: reasons{n2Off: onlyAPI}},
	{line: "settle", accepted: reasons{repeat: isHarmless}},
	{line: "advance 1s", accepted: reasons{repeat: actsAgain}},
	{line: "step", accepted: reasons{repeat: actsAgain}},

	{line: "probe " + toWeb + " expect ok"},
	{before: denied, line: "probe " + toWeb + " expect drop"},
	{before: denied, line: "probe default/client -> 10.10.2.2 expect drop", accepted: reasons{n2Off: isOutage}},
	{before: denied, line: "probe " + toWeb + " expect denied"},
	{line: "probe default/client -> default/web:81 expect reject"},
	{line: "probe " + toWeb + " expect backend=default/web"},
	{line: "probe " + toWeb + " expect backend!=default/client"},
	{line: "probe " + toWeb + " expect backends=default/web"},
	{line: "probe default/client -> ext expect source=egress/out"},
	{line: "probe " + toWeb + " expect source!=egress/out"},
	{line: "probe " + toWeb + " expect to=default/web"},
	{line: "probe " + toWeb + " expect to!=default/client"},
	{line: "probe default/client -> ext expect via=n2 reply-via!=n3"},
	{line: "probe default/client -> default/web expect tunnel=clear"},
	{line: "probe " + toWeb + " count=2 expect sticky"},
	{before: "probe " + toWeb + " as=first", line: "probe " + toWeb + " expect same-as=first"},
	{before: "probe default/client -> ext as=first", line: "probe " + toWeb + " expect same-as!=first"},
	{line: "probe ext -> node/n2:31000/http expect http=200"},
	{line: "open c " + toWeb + " expect ok"},
	{line: "open c default/client -> default/web:81 expect reject"},
	{before: openWeb, line: "close c", accepted: reasons{n1Off: onlyShows, n2Off: onlyShows}},
	{before: openWeb, line: "send c expect ok"},
	{before: openWeb + "loss n1 n2 100", line: "send c expect drop"},
	{before: "open c default/client -> ext\ndelete egress out\nsettle\nhost n1 : conntrack -F",
		line:     "send c expect reset",
		accepted: reasons{n2Off: otherNode}},
	{line: "stream s " + toWeb + " every=1s", after: "advance 2s\nstream-stop s expect lost=0"},
	{before: webStream, line: "stream-stop s expect lost=0"},
	{before: denied + webStream, line: "stream-stop s expect arrived=0",
		accepted: reasons{n2Off: "the policy has denied the packets before that"}},
	{before: webStream, line: "stream-stop s expect backend=default/web"},
	{before: webStream, line: "stream-stop s expect backend!=default/client"},
	{before: outStream, line: "stream-stop s expect source=egress/out"},
	{line: "stream s ext -> lb/default/web every=1s balancer=aws-nlb", after: "advance 2s\nstream-stop s expect lost=0",
		accepted: reasons{n1Off: otherNode}},
	{before: throughBalancer + "gcp\nadvance 2s", line: "stream-stop s expect lost<=0",
		accepted: reasons{n1Off: otherNode}},
	{before: webStream, line: "stream-stop s expect outage<=5s"},
	{before: throughBalancer + "gcp\nadvance 2s", line: "stream-stop s expect outage<=4s",
		accepted: reasons{n1Off: otherNode}},
	{line: "inject default/client nw_src=10.10.1.99 nw_dst=10.10.2.2 expect drop",
		accepted: reasons{n2Off: onlyLeaves, "misspell 10.10.2.2": anyName}},
	{line: "inject default/client nw_dst=10.10.2.2 expect ok",
		accepted: reasons{n2Off: onlyLeaves, "misspell 10.10.2.2": anyName}},
	{line: "forge ext -> default/web expect ok"},
	{options: "traffic=noEncap noSNAT=true", line: "setting n2 noSNAT off", after: "agent n2 restart"},
	{options: "encryption=required", line: "forge ext -> default/web expect drop"},
	{line: "dns api.example.com ext"},
	{before: kubeDNS, line: "lookup default/client api.example.com server=kube-system/dns expect ok"},
	{before: kubeDNS + "loss n1 n2 100",
		line: "lookup default/client api.example.com server=kube-system/dns expect drop"},
	{line: "lookup default/client api.example.com server=default/web expect reject"},

	{line: "agent n2 kill"},
	{line: "agent n2 restart", accepted: reasons{repeat: actsAgain}},
	{before: "agent n2 stop", line: "agent n2 start"},
	{line: "agent n2 pause", after: "advance 1s"},
	{before: "agent n2 pause\nadvance 1s", line: "agent n2 resume"},
	{line: "ovs n2 kill"},
	{before: "ovs n2 kill", line: "ovs n2 start"},
	{line: "node-down n2"},
	{before: "node-down n3", line: "node-up n3"},
	{line: "partition n1 | n2", after: "advance 1s"},
	{before: "partition n1 | n2\nadvance 1s", line: "heal"},
	{line: "loss n1 n2 10", after: "advance 1s"},
	{line: "clock n2 skew=1h", accepted: reasons{n2Off: laterEffect}},
	{line: "watch n2 hold networkpolicy", after: denied, accepted: reasons{n2Off: laterEffect}},
	{before: "watch n2 hold\n" + denied, line: "watch n2 release", accepted: reasons{n2Off: laterEffect}},
	{line: "fail n2 switch", after: denied, accepted: reasons{repeat: actsAgain}},
	{before: "fail n2 switch\n" + denied, line: "fail n2 clear", accepted: reasons{n2Off: laterEffect}},
	{line: "host n2 : ip route add blackhole 10.77.0.0/24"},
	{line: "address n2 add 172.18.0.70/16"},
	{line: "encryption n2 preferred", after: "agent n2 restart"},

	{line: "node-join n4"},
	{line: "node-cordon n2", accepted: reasons{n2Off: onlyAPI}},
	{before: "node-cordon n2", line: "node-uncordon n2", accepted: reasons{n2Off: onlyAPI}},
	{before: "apply api.yaml\nsettle", line: "restart deployment default/api", accepted: reasons{repeat: actsAgain}},
	{line: "node-drain n2", accepted: reasons{n2Off: onlyAPI}},
	{line: "node-shutdown n2"},
	{line: "node-remove n2", accepted: reasons{n2Off: onlyAPI}},
	{line: "node-change n2 mtu=1400"},
	{before: "namespace shop", line: "namespace-terminate shop"},
	{line: "api-backup", accepted: reasons{repeat: isHarmless}},
	{before: "api-backup\napply deny.yaml\nsettle", line: "api-restore", accepted: reasons{repeat: actsAgain}},
	{line: "conntrack-fill n2 600000"},

	{line: "expect-owner 172.18.0.50 node=n2"},
	{before: "label node/n2 egress-\nsettle", line: "expect-owner 172.18.0.50 node=none",
		accepted: reasons{n2Off: isOutage}},
	{line: "expect-status pod default/web podIP=10.10.2.2", accepted: reasons{n2Off: onlyAPI}},
	{line: "expect-status pod default/web phase=Pending count=0",
		accepted: reasons{n2Off: onlyAPI, "misspell Pending": openSet}},
	{line: "expect-event egress out reason=IPAssigned"},
	{line: "expect-event pod default/web reason=FailedCreatePodSandBox count=0",
		accepted: reasons{n2Off: onlyAPI, "misspell FailedCreatePodSandBox": openSet}},
	{line: "mark", accepted: reasons{repeat: isHarmless}},
	{before: "mark\nadvance 1s", line: "expect-writes n2 unit=service/default/web switch=0"},
	{line: "expect-clean n2"},
	{line: "expect-objects n1 unit=pod/default/web count=0", accepted: reasons{n2Off: otherNode}},
	{line: "expect-dump n2 host has 172.18.0.50"},
	{line: "expect-dump n1 host lacks 172.18.0.50/32", accepted: reasons{n2Off: otherNode}},
	{line: "observe n2", accepted: reasons{repeat: isHarmless}},
	{before: denied + "probe " + toWeb + "\nsettle", line: "expect-records n2 server.pod=web"},
	{line: "expect-records n2 server.pod=web count=0"},
	{line: "trace " + toWeb, accepted: reasons{repeat: onlyShows, n1Off: onlyShows, n2Off: onlyShows}},
	{line: "dump n2", accepted: reasons{repeat: onlyShows, n2Off: onlyShows}},
	{line: "get pod default/web", accepted: reasons{repeat: onlyShows, n2Off: onlyShows}},
	{line: "keep", accepted: reasons{repeat: isHarmless}},
}

// exemptCommands have no use in the table, for these reasons.
var exemptCommands = map[string]string{
	"protocol": "it is retired, and always gets a note",
	"backends": "it describes the file, and the parser checks its names",
	"option":   "it describes the cluster, and the parser checks its names",
	"nodes":    "every use has it, and it gives the names",
	"for":      "it only repeats lines; TestLinesWithoutASubject covers its rounds",
}

// misspellings replaces the names in the cluster shop by names that never exist.
var misspellings = map[string]string{
	"client": "cleint", "web": "wbe", "default": "defualt", "out": "uot", "ext": "etx", "first": "frist",
	"n1": "n7", "n2": "n8", "n3": "n9", "egress-": "egres-", "manual": "manaul", "shop": "shpo", "dns": "dsn",
	"172.18.0.50": "172.18.9.50", "10.10.2.2": "10.10.2.222", "deny.yaml": "deny-db.yaml",
	"IPAssigned": "IPAsigned", "FailedCreatePodSandBox": "FailedCreatePodSandbox", "Pending": "Pendign",
}

var word = regexp.MustCompile(`[A-Za-z0-9.]+-?`)

// endsByName has the nodes on which the things in the cluster shop are.
var endsByName = map[string][]string{
	"client": {"n1"}, "web": {"n2"}, "dns": {"n2"}, "172.18.0.50": {"n2"}, "10.10.2.2": {"n2"},
	"n1": {"n1"}, "n2": {"n2"}, "c": {"n1", "n2"}, "s": {"n1", "n2"},
}

// spoil returns variants of the use that probably have no subject, by what was done to them: "misspell NAME",
// "power off NODE" or "repeat".
func (u use) spoil() map[string][]string {
	variants := map[string][]string{}
	add := func(key string, lines ...string) {
		variants[key] = append(variants[key], u.before+"\n"+strings.Join(lines, "\n")+"\n"+u.after)
	}
	for _, at := range word.FindAllStringIndex(u.line, -1)[1:] {
		name := u.line[at[0]:at[1]]
		if wrong := misspellings[name]; wrong != "" {
			add("misspell "+name, u.line[:at[0]]+wrong+u.line[at[1]:])
		}
		for _, node := range endsByName[name] {
			variants["power off "+node] = nil
			// The mark keeps the added line from getting a note of its own.
			add("power off "+node, "[noop] node-down "+node, "advance 2s", u.line)
		}
	}
	if !strings.Contains(u.line, "expect") {
		add(repeat, u.line, u.line)
	}
	return variants
}

// TestNoUsePassesWithoutASubject takes a passing use of each command and expectation. It misspells each name, powers
// off each end, and repeats the action. Each result must fail, get a note, or be accepted with a reason.
func TestNoUsePassesWithoutASubject(t *testing.T) {
	for _, u := range uses {
		t.Run(u.line, func(t *testing.T) {
			t.Parallel()
			options := u.options
			if got := runInShop(options, u.before+"\n"+u.line+"\n"+u.after); got.outcome != "pass" {
				t.Fatalf("the use itself has the outcome %q:\n%s", got.outcome, got.report)
			}
			variants := u.spoil()
			for key := range u.accepted {
				if variants[key] == nil {
					t.Errorf("accepted has %q, but there is no such variant", key)
				}
			}
			for key, texts := range variants {
				passes := slices.ContainsFunc(texts, func(lines string) bool {
					return runInShop(options, lines).outcome == "pass"
				})
				if _, isAccepted := u.accepted[key]; passes != isAccepted {
					t.Errorf("%s => %s: passes without a note: %t, is accepted: %t", u.line, key, passes, isAccepted)
				}
			}
		})
	}
}

func TestEachCommandAndExpectationHasAUse(t *testing.T) {
	// The commands open and send share their expectations with probe, so a use of probe covers them too.
	likeProbe := []string{"open", "send"}
	term := regexp.MustCompile(`(?:^|[\[|\s])([a-z][a-z-]*)`)
	for _, d := range lang.Descriptions() {
		var lines []string
		for _, u := range uses {
			command := strings.Fields(u.line)[0]
			if command == d.Name || (command == "probe" && slices.Contains(likeProbe, d.Name)) {
				lines = append(lines, u.line)
			}
		}
		hasUse := slices.ContainsFunc(lines, func(line string) bool { return strings.Fields(line)[0] == d.Name })
		if hasUse == (exemptCommands[d.Name] != "") {
			t.Errorf("the command %s needs either a use or an exemption", d.Name)
		}
		_, expectation, _ := strings.Cut(d.Usage, "[expect ")
		expectation, _, _ = strings.Cut(expectation, " · ")
		expectation = regexp.MustCompile(`=[^\s\]]+`).ReplaceAllString(expectation, "")
		for _, m := range term.FindAllStringSubmatch(expectation, -1) {
			used := regexp.MustCompile(` expect (.* )?` + m[1] + `\b`)
			if !slices.ContainsFunc(lines, used.MatchString) {
				t.Errorf("the expectation %s of %s has no use", m[1], d.Name)
			}
		}
	}
}
