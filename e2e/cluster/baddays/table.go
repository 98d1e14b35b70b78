//go:build linux

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// days are the bad days in the order of the list, with their directories.
var days = []struct{ name, what string }{
	{"quiet", "Nothing happens for 30 s"},
	{"agents", "Agents, or kube-proxy, restarted on one node after the other"},
	{"update", "Agents and controller go to an earlier commit, and back"},
	{"clock", "Clocks of agents and controller go back an hour every 20 s"},
	{"api", "API server away; a Pod dies meanwhile"},
	{"switch", "ovs-vswitchd crashes on both nodes"},
	{"ovs_pod", "The Pod of Open vSwitch is deleted on one node after the other"},
	{"reboot", "The other node is rebooted"},
	{"disk", "Disk full on the other node; Pods made meanwhile"},
	{"crowd", "180 Pods made at once, and deleted"},
	{"certificates", "API server restarted with a new certificate and a new key for tokens"},
	{"churn", "1,000 Pods made and deleted, 20 at a time"},
}

// streams are what is asked all the time, by the names of their files.
var streams = []struct{ name, what string }{
	{"pod", "Pod → Pod"},
	{"service", "Pod → Service"},
	{"nodeport", "outside → node port"},
	{"egress", "Pod → outside, Egress IP"},
}

// kinds of questions, and how many there are a second.
var kinds = []struct {
	name   string
	second int
}{
	{"packets", int(time.Second / packetEvery)},
	{"connections", int(time.Second / connectionEvery)},
}

// network is what came of the days with one of the two.
type network struct {
	lost     map[string]loss // by "DAY STREAM KIND"
	measured map[string]measure
	order    []string // of measured: "DAY WHAT"
}

// measure is a number of which less is better.
type measure struct {
	value float64
	unit  string
}

// names are the directories of both networks: what is compared with comes first.
var names = [2]string{"reference", "towtank"}

// read reads DIRECTORY/NETWORK/DAY/STREAM, as ask writes it, and DAY/measured: lines of a value, its unit and what it
// is.
func read(directory string) (both [2]network, err error) {
	for i, name := range names {
		n := &both[i]
		n.lost, n.measured = map[string]loss{}, map[string]measure{}
		for _, day := range days {
			for _, s := range streams {
				text, err := lines(filepath.Join(directory, name, day.name, s.name))
				if err != nil {
					return both, err
				}
				for _, line := range text {
					var kind string
					var l loss
					var ms int
					if _, err := fmt.Sscanf(line, "%s %d %d %d", &kind, &l.asked, &l.lost, &ms); err != nil {
						return both, fmt.Errorf("%s, %s of %s: %q: %w", name, s.name, day.name, line, err)
					}
					l.silent = time.Duration(ms) * time.Millisecond
					n.lost[day.name+" "+s.name+" "+kind] = l
				}
			}
			text, err := lines(filepath.Join(directory, name, day.name, "measured"))
			if err != nil {
				return both, err
			}
			for _, line := range text {
				var m measure
				if _, err := fmt.Sscanf(line, "%g %s", &m.value, &m.unit); err != nil {
					return both, fmt.Errorf("%s, measured at %s: %q: %w", name, day.name, line, err)
				}
				what := day.name + " " + strings.SplitN(line, " ", 3)[2]
				n.measured[what] = m
				n.order = append(n.order, what)
			}
		}
	}
	return both, nil
}

// lines of a file; none if it is not there: that was not run.
func lines(file string) ([]string, error) {
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) || len(data) == 0 {
		return nil, nil
	}
	return strings.Split(strings.TrimSpace(string(data)), "\n"), err
}

// Noise: what may be lost without being worse, in parts of what the reference loses and in parts of a second; and for
// how long a stream may be silent that the reference does not have. In units that are measured it is a number.
const (
	noisePart   = 4 // a quarter
	noiseSecond = 5 // a fifth
	alone       = 2 // seconds
)

var noise = map[string]float64{"s": 5, "MiB": 24, "files": 10}

// earlier returns the rows of a day in the list as it was.
func earlier(old, day string) (streams, measured string) {
	lost, more, _ := strings.Cut(old, middle)
	in := false
	for line := range strings.Lines(lost) {
		if in = strings.HasPrefix(line, "| "+day+" |") || in && strings.HasPrefix(line, "|  |"); in {
			streams += line
		}
	}
	for line := range strings.Lines(more) {
		if strings.HasPrefix(line, "| "+day+" |") {
			measured += line
		}
	}
	return streams, measured
}

// table writes the list, and names what was worse with Towtank than with the reference. Days that were not run here
// keep what the list had.
func table(both [2]network, old string) (text string, worse []string) {
	var b strings.Builder
	b.WriteString(head)
	reference, towtank := both[0], both[1]
	for _, day := range days {
		title := day.what
		began := b.Len()
		for _, s := range streams {
			cells := []string{title, s.what}
			silent := [2]time.Duration{-1, -1}
			for _, k := range kinds {
				key := day.name + " " + s.name + " " + k.name
				was, compared := reference.lost[key]
				now, ran := towtank.lost[key]
				if compared {
					silent[0] = max(silent[0], was.silent)
				}
				if ran {
					silent[1] = max(silent[1], now.silent)
				}
				cells = append(cells, pair(of(was, compared), of(now, ran)))
				most := reference.most(day.name, k.name)
				allowed, than := most+most/noisePart+k.second/noiseSecond, fmt.Sprint(most)
				if !compared {
					allowed, than = alone*k.second, fmt.Sprintf("at most %d", alone*k.second)
				}
				if ran && now.lost > allowed {
					worse = append(worse,
						fmt.Sprintf("%s, %s: %d %s lost, %s", day.what, s.what, now.lost, k.name, than))
				}
			}
			if silent[0] < 0 && silent[1] < 0 {
				continue
			}
			cells = append(cells, pair(seconds(silent[0]), seconds(silent[1])))
			fmt.Fprintf(&b, "| %s |\n", strings.Join(cells, " | "))
			title = ""
		}
		if b.Len() == began {
			rows, _ := earlier(old, day.what)
			b.WriteString(rows)
		}
	}
	b.WriteString(middle)
	for _, day := range days {
		began := b.Len()
		for _, key := range union(reference.order, towtank.order) {
			what, of := strings.CutPrefix(key, day.name+" ")
			if !of {
				continue
			}
			was, compared := reference.measured[key]
			now, ran := towtank.measured[key]
			fmt.Fprintf(&b, "| %s | %s | %s | %s |\n", day.what, what, value(was, compared), value(now, ran))
			base := max(was.value, 0)
			// What the agent uses must not grow, whether or not kube-proxy was measured.
			if ran && (compared || now.unit != "s") && now.value > base+base/noisePart+noise[now.unit] {
				worse = append(worse,
					fmt.Sprintf("%s, %s: %s, %s", day.what, what, value(now, true), value(was, compared)))
			}
		}
		if b.Len() == began {
			_, rows := earlier(old, day.what)
			b.WriteString(rows)
		}
	}
	return b.String(), worse
}

// most is what the stream lost that lost most on a day. With any of them it is chance whether its one flow led to the
// Pod that died.
func (n *network) most(day, kind string) (lost int) {
	for _, s := range streams {
		lost = max(lost, n.lost[day+" "+s.name+" "+kind].lost)
	}
	return lost
}

// union has the words of both, those of a first.
func union(a, b []string) []string {
	return append(slices.Clone(a), slices.DeleteFunc(slices.Clone(b), func(x string) bool {
		return slices.Contains(a, x)
	})...)
}

func pair(was, now string) string { return was + " / " + now }

// of says how many questions were lost, of how many.
func of(l loss, there bool) string {
	if !there {
		return "–"
	}
	return fmt.Sprintf("%d of %d", l.lost, l.asked)
}

func seconds(d time.Duration) string {
	if d < 0 {
		return "–"
	}
	return fmt.Sprintf("%.2f s", d.Seconds())
}

func value(m measure, there bool) string {
	if !there {
		return "–"
	}
	return fmt.Sprintf("%g %s", m.value, m.unit)
}

const head = `# Bad days

Made by ` + "`sudo make bad-days`" + ` in a real Kubernetes on one machine (` + "`make cluster`" + `: two nodes), first
with kube-proxy (nftables mode), the CNI plugin ptp and routes between the nodes, then with Towtank and Open vSwitch in
userspace. In each pair of numbers kube-proxy comes first, and Towtank second.

Each stream sends 100 UDP packets a second and opens 20 TCP connections a second. One without an answer within a second
is lost. The last column is the longest time between two that were answered.

The command fails if a stream with Towtank loses more than 1.25 times what kube-proxy's worst stream lost on that day,
plus 0.2 s of traffic: so it does where many Pods are made and deleted. Where there is nothing to compare with, it may
lose 2 s of traffic.

Both nodes share two processor cores, which have no time to spare while many Pods are made at once. Open vSwitch in
userspace then needs a third of it: for each packet it looks at every port, 0.4 ms with 90 of them. And it forwards
nothing while it takes a port in or out. The kernel, which forwards for kube-proxy, has neither cost.

With Towtank the 1,000 Pods are spread over an hour, in which kubelet renews the agent's token. Open vSwitch runs in
Pods only with OVS=pod, which has no tunnels and so no stream with an Egress IP. In userspace nothing passes until the
new Pod runs: that takes a second on each node, and the command fails for it.

| bad day | stream | packets lost | connections lost | longest silence |
|---|---|---|---|---|
`

const middle = `
What else was measured; less is better:

| bad day | | kube-proxy, ptp | Towtank |
|---|---|---|---|
`
