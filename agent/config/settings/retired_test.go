package settings_test

import (
	"io"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/agent/config/settings"
	"towtank/scenarios/lang"
	"towtank/scenarios/report"
	"towtank/scenarios/runner"
)

func TestRetiredSettingsHaveNoEffect(t *testing.T) {
	for text, wantNotes := range map[string]int{
		`defaults: "0.8"`:         0,
		"defaults: 0.8":           0,
		"releaseUnhealthy: true":  0,
		"ReleaseUnhealthy: false": 1,
		"defaults: 0.5":           1,
		"defaults: [latest]":      1,
		"defaults:":               1,
		"{releaseUnhealthy: false, assignBySubnet: no, extendAffinity: false, releaseOutOfService: 0}": 4,
	} {
		g := NewWithT(t)
		file, err := settings.Parse([]byte(text))
		g.Expect(err).NotTo(HaveOccurred(), text)
		g.Expect(file.Validate()).To(Succeed())
		g.Expect(settings.Changes(&file.Settings)).To(BeEmpty(), text)
		g.Expect(file.RetiredNotes).To(HaveLen(wantNotes), text)
	}
}

func TestRetiredSettingLeavesTheOthersAlone(t *testing.T) {
	g := NewWithT(t)
	file, err := settings.Parse([]byte("defaults: 0.7\nnetworkPolicy: off\nstrictEgress: false\n"))
	g.Expect(err).NotTo(HaveOccurred())
	g.Expect(settings.Changes(&file.Settings)).To(
		Equal(map[string]any{"networkPolicy": "off", "strictEgress": false}))
	g.Expect(settings.Parse([]byte("defaults: 0.7\nstrictEgres: false\n"))).Error().To(
		MatchError(ContainSubstring(`did you mean "strictEgress"`)))
}

func TestRetiredOptionsDoNotChangeARun(t *testing.T) {
	g := NewWithT(t)
	run := func(options, step string) runner.End {
		text := options + "nodes n1 n2\npod default/a node=n1\npod default/b node=n2\n" + step +
			"settle\nprobe default/a -> default/b expect ok\n"
		f, err := lang.Parse("test.scenario", []byte(text))
		g.Expect(err).NotTo(HaveOccurred())
		g.Expect(string(f.Format())).To(Equal(text))
		end, err := runner.Run(f, runner.Options{Seed: 1}, &report.Text{W: io.Discard})
		g.Expect(err).NotTo(HaveOccurred())
		g.Expect(end.Outcome).To(Equal(runner.Pass))
		return end
	}
	plain := run("", "")
	current := run("option defaults=0.8 extendAffinity=true\n", "setting * assignBySubnet on\n")
	g.Expect(current.LogHash).To(Equal(plain.LogHash))
	g.Expect(current.Notes).To(BeEmpty())

	older := run("option defaults=0.5 assignBySubnet=false\n", "setting n1 assignBySubnet off\n")
	g.Expect(older.LogHash).To(Equal(plain.LogHash))
	g.Expect(older.Notes).To(HaveExactElements(
		HaveField("Text", HavePrefix(`defaults is retired, so the value "0.5" has no effect`)),
		HaveField("Text", HaveSuffix("a pool address always lives on the network card of its subnet"))))

	retiredStep := run("", "protocol n1 3\n")
	g.Expect(retiredStep.Notes).To(HaveExactElements(HaveField("Text", HavePrefix("protocol is retired"))))
}
