package reach_test

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"towtank/scenarios/museum/mutant"
)

var mutants = flag.Bool("mutants", false, "check that the laws catch each bug in testdata/mutants; it takes minutes")

// Without -mutants, this only checks that each bug still fits the code.
func TestPlantedBugs(t *testing.T) {
	const root = "../../.."
	all, err := mutant.Load("testdata/mutants")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := mutant.Plant(root, all); err != nil {
		t.Fatal(err)
	}
	if !*mutants {
		return
	}
	dir := t.TempDir()
	if err := mutant.BuildTests(root, all, "./internal/try/reach", dir); err != nil {
		t.Fatal(err)
	}
	for _, m := range all {
		laws := exec.Command(filepath.Join(dir, "reach.test"), "-test.run=^TestLaw", "-test.failfast",
			"-test.parallel=1")
		laws.Env = append(os.Environ(), fmt.Sprint(mutant.Variable, "=", m.Bug))
		out, _ := laws.CombinedOutput() // it must fail, and the output says where
		if law := regexp.MustCompile(`--- FAIL: (TestLaw\w+)`).FindSubmatch(out); law == nil {
			t.Errorf("bug %d is not caught: %s", m.Bug, m.Cause)
		} else {
			t.Logf("bug %d is caught by %s", m.Bug, law[1])
		}
	}
}
