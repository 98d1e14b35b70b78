package stored_test

import (
	"bytes"
	"compress/flate"
	"encoding/base64"
	"encoding/json"
	"io"
	"regexp"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/scenarios/lang"
	"towtank/scenarios/report/record"
	"towtank/scenarios/runner"
)

// expectShopPackets checks the outcome of the probes in a run of shop.scenario.
func expectShopPackets(g Gomega, version string, run *record.Run) {
	g.Expect(run.Result).To(Equal(runner.Pass))
	want := []any{
		And(HaveField("From", "shop/web"), HaveField("Verdict", "ok"), HaveField("Backend", "shop/db")),
		And(HaveField("From", "shop/web"), HaveField("Source", egressIP), HaveField("Via", egressHolder)),
	}
	if version >= "0.2.0" {
		want = append(want, And(HaveField("From", "shop/batch"), HaveField("Verdict", batchVerdict(version))))
	}
	g.Expect(run.Packets).To(HaveExactElements(want...))
}

// batchVerdict returns the outcome of a connection from shop/batch to shop/db, which the policy denies.
func batchVerdict(version string) string {
	if version == "0.5.0" { // Its files have networkPolicy=audit.
		return "ok"
	}
	return "drop"
}

// runShop runs a release's shop.scenario, and checks its packets and notes.
func runShop(g Gomega, version, name, source string, seed uint64) {
	f, err := lang.Parse(name, []byte(source))
	g.Expect(err).NotTo(HaveOccurred())
	recorder := record.New(f, source)
	end, err := runner.Run(f, recorder.Watch(runner.Options{Seed: seed}), recorder)
	g.Expect(err).NotTo(HaveOccurred())
	expectShopPackets(g, version, recorder.Run)
	var notes []string
	for _, note := range end.Notes {
		notes = append(notes, note.Text)
	}
	g.Expect(notes).To(HaveLen(len(notedSettings[version])))
	expectRetiredNotes(g, version, notes)
}

func TestScenarioFile(t *testing.T) {
	forEachRelease(t, "shop.scenario", func(t *testing.T, g Gomega, file storedFile) {
		t.Parallel()
		runShop(g, file.version, file.path, string(file.data), 1)
	})
}

// The test decodes a link as fromLink in internal/view/page/js/link.js does. make compat checks that function itself.
func TestPageLink(t *testing.T) {
	forEachRelease(t, "link.txt", func(t *testing.T, g Gomega, file storedFile) {
		t.Parallel()
		text, isLink := strings.CutPrefix(strings.TrimSpace(string(file.data)), "#run=")
		g.Expect(isLink).To(BeTrue())
		packed, err := base64.RawURLEncoding.DecodeString(text)
		g.Expect(err).NotTo(HaveOccurred())
		plain, err := io.ReadAll(flate.NewReader(bytes.NewReader(packed)))
		g.Expect(err).NotTo(HaveOccurred())

		var name, source string
		var seed uint64
		linkVersion := 1
		g.Expect(json.Unmarshal(plain, &[]any{&name, &source, &seed, &linkVersion})).To(Succeed())
		g.Expect(name).To(Equal("größe.scenario"))
		g.Expect(seed).To(BeEquivalentTo(7))
		g.Expect(linkVersion).To(Equal(1))
		runShop(g, file.version, name, source, seed)
	})
}

// In the recorded scenario, default/web probes ext, and then sends a stream through a partition of one second.
func TestRunRecord(t *testing.T) {
	forEachRelease(t, "record.json", func(_ *testing.T, g Gomega, file storedFile) {
		var runs []record.Run
		g.Expect(json.Unmarshal(file.data, &runs)).To(Succeed())
		g.Expect(lostKeys(g, file.data, runs)).To(BeEmpty())
		g.Expect(runs).To(HaveLen(1))
		run := &runs[0]
		g.Expect(run.Version).To(Equal(record.Version))
		g.Expect(run.Result).To(Equal(runner.Pass))
		g.Expect(lang.Parse(run.File, []byte(run.Source))).Error().NotTo(HaveOccurred())
		g.Expect(run.Packets).To(ContainElement(And(HaveField("From", "default/web"), HaveField("Verdict", "ok"),
			HaveField("Source", "172.18.0.11"), HaveField("Way", Not(BeEmpty())))))
		pod := And(HaveField("Kind", record.KindPod), HaveField("Node", "n1"), HaveField("IPs", []string{"10.10.1.2"}))
		g.Expect(run.Moments).To(ContainElement(HaveField("Set", ContainElement(pod))))

		stream := run.Steps[len(run.Steps)-1]
		g.Expect(stream.Got.Lost).To(Equal(10))
		if file.version >= "0.6.0" {
			g.Expect(time.Duration(stream.Lost[1] - stream.Lost[0])).To(Equal(900 * time.Millisecond))
		}
		if file.version >= "0.8.0" {
			g.Expect(stream.Gaps).To(HaveExactElements(HaveField("Why", ContainSubstring("partition n1 | ext"))))
		}
	})
}

// A saved seed is the output of towtank replay --print. Its probes have no expectations, so the reference model judges
// them.
func TestSavedSeed(t *testing.T) {
	forEachRelease(t, "seed.scenario", func(t *testing.T, g Gomega, file storedFile) {
		t.Parallel()
		seed := regexp.MustCompile(`(?m)^# (seed=\d+)$`).FindSubmatch(file.data)
		g.Expect(seed).NotTo(BeNil())
		g.Expect(towtank(g, 0, "replay", file.path)).To(MatchRegexp(`PASS %s steps=\d\d+ findings=0 `, seed[1]))
	})
}
