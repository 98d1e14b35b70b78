package capture_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"towtank/scenarios/lang"
	"towtank/scenarios/report/capture"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// tshark reads a capture without errors. The frames are in order, and carry the names of nodes and Pods and of the
// objects whose flows matched. Capturing does not change the run's log hash.
func TestTsharkReadsACapture(t *testing.T) {
	if testing.Short() {
		t.Skip("part of make test-nodes")
	}
	if _, err := exec.LookPath("tshark"); err != nil {
		if os.Getenv("TOWTANK_TSHARK") != "" {
			t.Fatal("tshark is not installed: apt-get install tshark")
		}
		t.Skip("tshark is not installed")
	}
	source, err := os.ReadFile("../../tour/first.scenario")
	if err != nil {
		t.Fatal(err)
	}
	for _, options := range []string{"", "option tunnel=vxlan\n", "option ip=v6\n"} {
		text := options + string(source)
		if strings.Contains(options, "v6") {
			text = strings.NewReplacer("10.96.0.2:81", "[fd00:96::2]:81", "10.96.0.99:80", "[fd00:96::99]:80",
				"172.18.0.50", "fd00:18::50", "172.18.0.59", "fd00:18::59").Replace(text)
			text = strings.NewReplacer("start: fd00:18::50, end: fd00:18::59",
				`start: "fd00:18::50", end: "fd00:18::59"`).Replace(text)
		}
		f, err := lang.Parse("first.scenario", []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		plain, err := runner.Run(f, runner.Options{Seed: 1}, runner.Discard{})
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(t.TempDir(), "run.pcapng")
		file, err := os.Create(path)
		if err != nil {
			t.Fatal(err)
		}
		c := capture.New(file)
		end, err := runner.Run(f, runner.Options{Seed: 1, Hook: func(w *sim.World) { w.Capture(c.Frame) }},
			runner.Discard{})
		if err != nil || end.LogHash != plain.LogHash {
			t.Errorf("%q: with a capture the run has hash %s, else %s (%v)", options, end.LogHash, plain.LogHash, err)
		}
		if err := c.Close(); err != nil {
			t.Fatal(err)
		}
		if err := file.Close(); err != nil {
			t.Fatal(err)
		}
		tshark := func(args ...string) string {
			var errs strings.Builder
			cmd := exec.Command("tshark",
				append([]string{"-r", path, "-o", "ip.check_checksum:TRUE", "-o", "tcp.check_checksum:TRUE", "-o",
					"udp.check_checksum:TRUE"}, args...)...)
			cmd.Stderr = &errs
			out, err := cmd.Output()
			complaints := strings.ReplaceAll(errs.String(),
				`Running as user "root" and group "root". This could be dangerous.`, "")
			if err != nil || strings.TrimSpace(complaints) != "" {
				t.Fatalf("%q: tshark %v: %v\n%s", options, args, err, errs.String())
			}
			return string(out)
		}
		// A refused connection is reset, so a warning about a reset is not an error in the capture.
		const invalidFrames = "_ws.malformed || (_ws.expert.severity >= 0x600000 && !tcp.flags.reset == 1) || " +
			"ip.checksum.status == 0 || tcp.checksum.status == 0 || udp.checksum.status == 0"
		if bad := tshark("-Y", invalidFrames); bad != "" {
			t.Errorf("%q: tshark finds fault with\n%.2000s", options, bad)
		}
		lines := tshark("-T", "fields", "-e", "frame.time_delta", "-e", "frame.interface_name", "-e", "frame.comment")
		for _, want := range []string{"\tdefault/client\t", "\tn1\t", "\text\t", "Service default/web",
			"Egress client"} {
			if !strings.Contains(lines, want) {
				t.Errorf("%q: no frame has %q", options, want)
			}
		}
		if strings.Contains(lines, "-0.") {
			t.Errorf("%q: the clock goes backwards", options)
		}
	}
}
