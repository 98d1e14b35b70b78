package harness

import (
	"flag"
	"os"
	"os/exec"
	"strings"
	"testing"

	"towtank/scenarios/museum/mutant"
	"towtank/scenarios/spec/backend"
)

// slowMachineVariable is the environment variable that makes a slow simulated machine stand in for real nodes.
const slowMachineVariable = "TOWTANK_SLOW_MACHINE"

func isSlowMachine() bool { return os.Getenv(slowMachineVariable) != "" }

// RunOnSlowMachine runs the specs that real nodes would run, in a simulator that plays a slow machine. A spec that
// fails there depends on the machine's speed. The specs run in a second process, because Ginkgo builds them only once.
func RunOnSlowMachine(t *testing.T) {
	hasGinkgoFlags := false
	flag.Visit(func(f *flag.Flag) { hasGinkgoFlags = hasGinkgoFlags || strings.HasPrefix(f.Name, "ginkgo.") })
	if hasGinkgoFlags || backend.Requested() != "" || os.Getenv(mutant.Variable) != "" {
		t.Skip("this test runs with plain go test")
	}
	specs := exec.CommandContext(t.Context(), os.Args[0], "-ginkgo.no-color", "-ginkgo.silence-skips")
	specs.Env = append(os.Environ(), backend.Variable+"=netns", slowMachineVariable+"=1")
	if out, err := specs.CombinedOutput(); err != nil {
		t.Errorf("%s%v", out, err)
	}
}
