//go:build linux

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Requests are sent every 10 ms; + marks those with a reply. The first two are ignored because the network is not up
// yet, and so is the last, because its reply may still arrive.
func TestCount(t *testing.T) {
	now := time.Now()
	var list []request
	for i, c := range "--++---+-+" {
		at := now.Add(-2*time.Second + time.Duration(i)*10*time.Millisecond)
		list = append(list, request{sentAt: at, answered: c == '+'})
	}
	list = append(list, request{sentAt: now.Add(-time.Millisecond)})
	if got, want := countLoss(list, now), (loss{sent: 8, lost: 4, longestGap: 40 * time.Millisecond}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	// A gap that has not ended yet counts too.
	list = []request{
		{now.Add(-9 * time.Second), true}, {now.Add(-6 * time.Second), false}, {now.Add(-2 * time.Second), false},
	}
	if got, want := countLoss(list, now), (loss{sent: 3, lost: 2, longestGap: 7 * time.Second}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestPageReportsExceededLimits(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"reference/agents/pod":      "packets 3000 100 1000\nconnections 600 20 1010\n",
		"towtank/agents/pod":        "packets 3000 145 1500\nconnections 600 30 1500\n", // only 30 is over its limit
		"towtank/agents/egress":     "packets 3000 201 2010\nconnections 600 40 2000\n",
		"reference/crowd/measured":  "60 s until 180 Pods are ready\n",
		"towtank/crowd/measured":    "90 s until 180 Pods are ready\n3 files more open afterwards\n",
		"towtank/churn/measured":    "11 files more open\n",
		"towtank/reboot/measured":   "20 s until its Pod answers again\n",
		"reference/reboot/measured": "19 s until its Pod answers again\n",
	} {
		file := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	both, err := readResults(dir)
	if err != nil {
		t.Fatal(err)
	}
	kept := []string{
		"| disk | pod | kube-proxy | 1 | 0 | 1 | 0 | 0.05 |\n| disk | service | Towtank | 5 | 4 | 3 | 2 | 0.10 |\n",
		"| disk | until all | 12 s | 10 s |\n",
	}
	reboot := "| reboot | pod | Towtank | old |\n"
	text, worse := renderPage(both, head+lossHeader+kept[0]+reboot+measuresHeader+kept[1])
	agents := "Agents, or kube-proxy, restart node by node"
	crowd := "180 Pods are created at once, and deleted"
	for _, row := range []string{
		"- `agents`: " + agents + "\n",
		"| agents | pod | kube-proxy | 3000 | 100 | 600 | 20 | 1.01 |\n" +
			"| agents | egress | Towtank | 3000 | 201 | 600 | 40 | 2.01 |\n",
		"| reboot | until its Pod answers again | 19 s | 20 s |\n" + kept[1] +
			"| crowd | until 180 Pods are ready | 60 s | 90 s |\n" +
			"| crowd | more open afterwards | – | 3 files |\n",
		reboot + kept[0], // not run this time
	} {
		if !strings.Contains(text, row) {
			t.Errorf("the list lacks\n%s\nit is\n%s", row, text)
		}
	}
	want := []string{
		agents + ", Pod → Pod: 30 connections lost, 20",
		agents + ", Pod → outside, Egress IP: 201 packets lost, at most 200",
		crowd + ", until 180 Pods are ready: 90 s, 60 s",
		"1,000 Pods are created and deleted, 20 at a time, more open: 11 files, –",
	}
	var texts []string
	for _, f := range worse {
		texts = append(texts, f.text)
	}
	if got := strings.Join(texts, "\n"); got != strings.Join(want, "\n") {
		t.Errorf("worse:\n%s\nwant:\n%s", got, strings.Join(want, "\n"))
	}
}

// If no day was run, the page in the repository stays unchanged.
func TestPageIsKept(t *testing.T) {
	old, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	if text, _ := renderPage([2]networkResults{}, string(old)); text != string(old) {
		t.Errorf("README.md would become\n%s", text)
	}
}

func TestOnlyNewFailuresFail(t *testing.T) {
	old := failure{limit{"churn", lossLimit}, 1.2, "as always"}
	var out strings.Builder
	if err := checkFailures(&out, []failure{old}); err != nil || !strings.Contains(out.String(), old.text) {
		t.Errorf("a known failure: error %v, output %q", err, &out)
	}
	for _, f := range []failure{
		{limit{"agents", lossLimit}, 0.1, "another day"},
		{limit{"crowd", lossLimit}, 0.1, "another limit of a known day"},
		{limit{"churn", lossLimit}, 60, "far more than is known"},
	} {
		err := checkFailures(&out, []failure{old, f})
		if err == nil || !strings.Contains(err.Error(), f.text) || strings.Contains(err.Error(), old.text) {
			t.Errorf("%s: error %v", f.text, err)
		}
	}
}
