package cli

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"towtank/scenarios/report/record"
	"towtank/scenarios/runner"
)

const unanswered = "nodes n1\npod default/a node=n1\nsettle\nprobe default/a -> 10.96.0.99:80 expect ok\n"

// runsOf returns the recorded runs that an HTML report embeds.
func runsOf(t *testing.T, file string) []record.Run {
	t.Helper()
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(data), `<script type="application/json" id="runs">`)
	text, _, _ = strings.Cut(text, "</script>")
	var runs []record.Run
	if err := json.Unmarshal([]byte(text), &runs); err != nil {
		t.Fatalf("%s: %v", file, err)
	}
	return runs
}

// The report of several files lists failures first, and counts an unreadable file as a failure.
func TestReport(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"a.scenario": "nodes n1\npod default/a node=n1\nsettle\n", "b.scenario": unanswered,
		"c.scenario": "nodes n1\nprobee\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	page := filepath.Join(dir, "run.html")
	var out, errs bytes.Buffer
	if code := Main([]string{"run", "--report", page, dir}, nil, &out, &errs); code != exitInvalid {
		t.Errorf("exit status %d, want %d: a file is wrong", code, exitInvalid)
	}
	runs := runsOf(t, page)
	if len(runs) != 3 || filepath.Base(runs[0].File) != "b.scenario" || filepath.Base(runs[1].File) != "c.scenario" ||
		runs[2].Result != runner.Pass {
		t.Fatalf("found %d runs: %.300v", len(runs), runs)
	}
	if b := runs[0]; len(b.Packets) == 0 || !strings.Contains(b.Packets[0].Reason, "10.96.0.99") ||
		len(b.Moments) == 0 || !b.Ended {
		t.Errorf("what failed: found %d packets, %d moments", len(b.Packets), len(b.Moments))
	}
	if c := runs[1]; len(c.Errors) != 1 || c.Errors[0].Line != 2 || c.Source == "" {
		t.Errorf("what cannot be read: found %+v", c.Errors)
	}
	if len(runs[2].Moments) != 0 || len(runs[2].Steps) != 3 {
		t.Error("of a file that held only the results are wanted")
	}
}

// fuzz writes an HTML report next to each failing scenario, and replay writes the same report.
func TestPageOfAFinding(t *testing.T) {
	file := filepath.Join(t.TempDir(), "seed-7.scenario")
	if err := os.WriteFile(file, []byte(unanswered), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := writeFindingPage(file, []byte(unanswered), 7, ""); err != nil {
		t.Fatal(err)
	}
	other := filepath.Join(t.TempDir(), "other.html")
	var out, errs bytes.Buffer
	if code := Main([]string{"replay", "--seed", "7", "--report", other, file}, nil, &out, &errs); code != exitFailed {
		t.Errorf("exit status %d, want %d\n%s%s", code, exitFailed, &out, &errs)
	}
	a := runsOf(t, strings.TrimSuffix(file, ".scenario")+".html")
	b := runsOf(t, other)
	if len(a) != 1 || a[0].Result != runner.Fail || a[0].LogHash != b[0].LogHash || a[0].Seed != 7 {
		t.Errorf("found %s with hash %s, replay has %s", a[0].Result, a[0].LogHash, b[0].LogHash)
	}
}

func TestPcap(t *testing.T) {
	file := filepath.Join(t.TempDir(), "run.pcapng")
	var out, errs bytes.Buffer
	if code := Main([]string{"run", "--pcap", file, "-"},
		strings.NewReader("nodes n1 n2\nsettle\nprobe node/n1 -> node/n2 expect ok\n"), &out, &errs); code != exitOK {
		t.Fatalf("exit status %d\n%s%s", code, &out, &errs)
	}
	if data, err := os.ReadFile(file); err != nil || !bytes.HasPrefix(data, []byte{0x0a, 0x0d, 0x0d, 0x0a}) ||
		len(data) < 500 {
		t.Errorf("found %d bytes, %v", len(data), err)
	}
	twoFiles := []string{"run", "--pcap", file, "a.scenario", "b.scenario"}
	if code := Main(twoFiles, nil, &out, &errs); code != exitInvalid {
		t.Errorf("two files: exit status %d", code)
	}
}
