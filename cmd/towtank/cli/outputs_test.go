package cli_test

import (
	"io"
	"os"
	"regexp"
	"strings"
	"testing"

	"towtank/cmd/towtank/cli"
	"towtank/lib/slow"
)

func TestOutputsDoNotOverwriteInputs(t *testing.T) {
	files := map[string]string{"a.scenario": unmet, "b.scenario": good, "api.yaml": api, "want": "allow * -> *\n"}
	t.Chdir(dir(t, files))
	if err := os.Symlink("a.scenario", "link"); err != nil {
		t.Fatal(err)
	}
	for _, command := range []string{
		"run --junit a.scenario b.scenario",
		"run --pcap link a.scenario",
		"run --report link .",
		"run --events api.yaml a.scenario",
		"replay --report link a.scenario",
		"fuzz --seeds 1 --json a.scenario",
		"fuzz --seeds 1 --corpus a.scenario",
		"try --report api.yaml .",
		"try --report want --expect want api.yaml",
		"observe --kubeconfig want --save want",
	} {
		var errs strings.Builder
		// The function call may repeat a command with a release, which does overwrite the file.
		code := cli.Main(strings.Fields(command), strings.NewReader(""), io.Discard, &errs)
		if code != 2 || !strings.Contains(errs.String(), "would be overwritten") {
			t.Errorf("%s: exit status %d\n%s", command, code, &errs)
		}
	}
	for name, want := range files {
		if got, err := os.ReadFile(name); err != nil || string(got) != want {
			t.Errorf("%s has changed: %v", name, err)
		}
	}
	for range 2 { // an earlier output may be replaced
		if code, _, errs := call(t, "", "run", "--junit", "out.xml", "b.scenario"); code != 0 {
			t.Errorf("exit status %d\n%s", code, errs)
		}
	}
}

func TestOutputsThatMayBeReplaced(t *testing.T) {
	t.Chdir(dir(t, map[string]string{
		"a.scenario": unmet, "b.scenario": good, "log.json": `{"text": "apiVersion: not served"}`,
	}))
	for _, command := range []string{"shrink -o a.scenario a.scenario", "run --events log.json b.scenario"} {
		if code, _, errs := call(t, "", strings.Fields(command)...); code != 0 {
			t.Errorf("%s: exit status %d\n%s", command, code, errs)
		}
	}
}

func TestSavedSeedFailsWithThePrintedCommand(t *testing.T) {
	slow.Test(t)
	t.Chdir(t.TempDir())
	_, out, errs := call(t, "", "fuzz", "--seeds=1..20", "--steps=30", "--jobs=1", "--stop", "--out=failing",
		"--without=first-packet")
	saved := regexp.MustCompile(`saved: towtank (.*)`).FindStringSubmatch(out)
	if saved == nil {
		t.Fatalf("no seed was saved:\n%s%s", out, errs)
	}
	if code, out, errs := call(t, "", strings.Fields(saved[1])...); code != 1 {
		t.Errorf("%s: exit status %d\n%s%s", saved[1], code, out, errs)
	}
}

func TestOtherCommandsPointToReplay(t *testing.T) {
	path := file(t, "# seed=7\n"+good)
	for _, args := range [][]string{{"run", path}, {"dump", path, "n1"}} {
		_, _, errs := call(t, "", args...)
		contains(t, args[0], errs, "seed 7", "towtank replay "+path)
	}
}
