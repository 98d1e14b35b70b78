//go:build linux

package netns

import (
	"encoding/json"
	"os/exec"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/agent/observe/flowrecord"
)

// A real agent writes its records to its standard output, and its command gives them to towtank observe.
func TestFlowLog(t *testing.T) {
	g := NewWithT(t)
	c := nodesOf(t, `option flowLog=all
nodes n1
pod default/a node=n1
pod default/b node=n1
settle
probe default/a -> default/b expect ok
`)
	m := c.machine("n1")
	g.Eventually(m.flowLog.String, "10s").Should(ContainSubstring(`"verdict":"allowed"`))
	var logged flowrecord.Record
	g.Expect(json.Unmarshal([]byte(m.flowLog.String()), &logged)).To(Succeed())
	g.Expect(logged.Line()).To(HaveSuffix("allowed   default/a -> default/b:8080/TCP"))

	out, err := exec.Command(c.programs.agent, "observe", "--status-socket", m.statusSocket(), "--json",
		"--query", flowrecord.Query{Counts: true}.Encode(), "--for", "1s").Output()
	g.Expect(err).NotTo(HaveOccurred())
	var records []flowrecord.Record
	var page flowrecord.Page
	for line := range strings.Lines(string(out)) {
		page = flowrecord.Page{}
		g.Expect(json.Unmarshal([]byte(line), &page)).To(Succeed())
		records = append(records, page.Records...)
	}
	g.Expect(records).To(Equal([]flowrecord.Record{logged}))
	g.Expect(page.Counts).To(ConsistOf(HaveField("Edge", logged.Edge)))
	g.Expect(page.Recording).To(BeTrue())
}
