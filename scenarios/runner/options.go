package runner

import (
	"cmp"
	"fmt"
	"io"
	"time"

	"towtank/scenarios/judge/invariant"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/ovs"
)

// Options configures Run.
type Options struct {
	Seed uint64
	// LogTo, if set, receives the simulator's event log.
	LogTo io.Writer
	// AgentLog, if set, receives the log entries of the simulated agents and controller. It does not change the log
	// hash.
	AgentLog func(sim.LogEntry)
	// StopAfter, if positive, stops the run after that many steps, so that the caller can inspect the state. The
	// end-of-file checks are then skipped.
	StopAfter int
	// Dirty runs the file on nodes with leftovers of other software (see sim.Dirt), unless the file sets option
	// dirty=false.
	Dirty bool
	// Datapath is lang.Kernel or lang.Userspace. It applies only if the file does not set option datapath. If it is
	// empty, a backend that has the kernel datapath uses it.
	Datapath string
	// NoEnd skips the cleanup and the checks at the end of the file.
	NoEnd bool
	// NoInvariants disables the invariants, which every run checks by default. They take a third of the run time, so
	// disable them when a user is waiting for the result and a complete run follows.
	NoInvariants bool
	// RestartAfterDeath, if positive, is the delay after which an agent restarts when an injected fault has killed it.
	RestartAfterDeath time.Duration
	// Slowdown, if above 1, makes the simulator play a machine that is this many times slower.
	Slowdown int
	// Backend is the name of the backend that runs the file; the default is "sim". NewSwitch creates the simulator's
	// switches; if it is nil, they use the OVS model.
	Backend   string
	NewSwitch func(node string, c ovs.Config) (sim.Switch, error)
	// Cannot, if set, returns the reason why the backend does not support a flow, or "" if it does. Steps with
	// unsupported flows are skipped.
	Cannot func(to lang.Address, f Flow) (reason string)
	// Unseen, if set, returns the reason why the backend skips a step that only observes state, or "" to run the step.
	// Setting it also means that the backend cannot see which nodes a packet passes, so via and reply-via are not
	// checked.
	Unseen func(lang.Step) (reason string)
	// CheckProbes compares the results of probes without an expectation with the reference model. It applies only if
	// nothing has changed since the last settle, because otherwise several results are correct.
	CheckProbes bool
	// Judge, if set, counts the observations of the invariants. Package fuzz sets it.
	Judge *invariant.Judge
	// Hook, if set, is called with the simulated world as soon as that world exists.
	Hook func(*sim.World)
	// Sent, if set, is called with the result and the trace of each new connection in the simulator, and of the packet
	// that fails a send or stream-stop step. It does not affect the run.
	Sent func(Sent)
	// Live, if set together with NoEnd, is called after the last step. The callback can use its argument to run more
	// steps and probes.
	Live func(*Live)
	// NewTank, if set, creates the backend to use instead of the simulator, for example real nodes. The fields that
	// configure the simulator are then ignored. The backend must call onViolation when it detects a violated invariant.
	// The Runner then reports the violation with the current step.
	NewTank func(o lang.Options, onViolation func([]invariant.Result)) (Tank, error)

	// AskModel sets failure.Reason.Opinion in each failed step.
	AskModel bool
	// SurviveInvalidSteps treats an invalid step as a failed one, so that one run finds all of them.
	SurviveInvalidSteps bool
	// ViolatedBy, if set, receives the connection that violates an invariant, just before the Observer receives the
	// violation.
	ViolatedBy func(lang.Probe)
}

// datapathOf returns the datapath on which f runs, or "" for the backend's own. The file's option datapath comes first,
// then o.Datapath, and then the kernel datapath if the backend has it.
func (o *Options) datapathOf(f *lang.File) string {
	return cmp.Or(f.OwnDatapath(o.Backend), o.Datapath, f.Options(o.Backend).Datapath)
}

// Replay returns the command that repeats a run with these options. The file is a word for the shell.
func (o *Options) Replay(file string) string {
	flags := ""
	if o.Backend != "" && o.Backend != "sim" {
		flags += "--backend " + o.Backend + " "
	}
	if o.Dirty {
		flags += "--dirty "
	}
	if o.Datapath != "" {
		flags += "--datapath " + o.Datapath + " "
	}
	return fmt.Sprintf("towtank run %s--seed %d %s", flags, o.Seed, file)
}
