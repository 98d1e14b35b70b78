package kube

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"
)

// These Pod annotations describe the behaviour of the Pod's simulated processes.
const (
	// StartAfterAnnotation is how long the processes need before they listen, as in "20s".
	StartAfterAnnotation = "towtank/start-after"
	// StopAfterAnnotation is how long the processes keep serving after SIGTERM.
	StopAfterAnnotation = "towtank/stop-after"
	// RunForAnnotation is how long the processes run before they exit, or "forever".
	RunForAnnotation = "towtank/run-for"
	// ExitCodeAnnotation is the exit code of the processes.
	ExitCodeAnnotation = "towtank/exit-code"
)

const (
	// DefaultRunFor is the running time of a Pod that exits by itself but has no RunForAnnotation, such as the Pod of a
	// Job or of a Helm hook.
	DefaultRunFor = 5 * time.Second
	// Forever is the value of RunForAnnotation for processes that never exit.
	Forever = "forever"

	// maxDelay limits each simulated delay of a Pod. Long delays are expensive, because the simulator runs the periodic
	// work of all nodes in the meantime.
	maxDelay = time.Hour
	helmHook = "helm.sh/hook"
	// defaultProbePeriod is the default of periodSeconds.
	defaultProbePeriod = 10 * time.Second
)

// Life describes when the simulated containers of a Pod start listening, become ready and exit. All durations count
// from the start of the containers.
type Life struct {
	ListensAfter, ReadyAfter time.Duration
	// NeverReady is the reason why a probe can never succeed, or "" if all probes can.
	NeverReady string
	// Exits is set if the processes exit by themselves, after RunsFor and with ExitCode.
	Exits    bool
	RunsFor  time.Duration
	ExitCode int32
	// Overdue is set if the processes are killed because activeDeadlineSeconds expires.
	Overdue bool
}

// LifeOf derives the behaviour of a Pod's containers from its spec and annotations. It ignores invalid annotations,
// which LifeProblems reports.
func LifeOf(pod *corev1.Pod) Life {
	var l Life
	l.ListensAfter, _ = parseDelay(pod.Annotations[StartAfterAnnotation])
	for _, c := range Running(&pod.Spec) {
		started := firstSuccess(c.StartupProbe, 0, l.ListensAfter)
		l.ReadyAfter = max(l.ReadyAfter, firstSuccess(c.ReadinessProbe, started, l.ListensAfter))
		l.NeverReady = cmp.Or(l.NeverReady, UnknownProbePort(c))
	}
	owner := metav1.GetControllerOfNoCopy(pod)
	batch := (owner != nil && owner.Kind == string(KindJob)) || pod.Annotations[helmHook] != ""
	code, hasExitCode := parseExitCode(pod.Annotations[ExitCodeAnnotation])
	runsFor, hasRunFor := parseDelay(pod.Annotations[RunForAnnotation])
	if !hasRunFor {
		runsFor = DefaultRunFor
	}
	runsToCompletion := batch && pod.Spec.RestartPolicy != corev1.RestartPolicyAlways
	runsForever := pod.Annotations[RunForAnnotation] == Forever
	if !runsForever && (hasRunFor || hasExitCode || runsToCompletion) {
		l.Exits = true
		l.RunsFor = runsFor
		l.ExitCode = code
	}
	limit := seconds(ptr.Deref(pod.Spec.ActiveDeadlineSeconds, 0))
	if limit > 0 && limit < maxDelay && (!l.Exits || limit < l.RunsFor) {
		l.Exits = true
		l.RunsFor = limit
		l.ExitCode = 137
		l.Overdue = true
	}
	return l
}

// UnknownProbePort returns a message if a startup or readiness probe of container c uses a port name that the container
// does not declare. Such a probe never succeeds. The result is "" if the container has no such probe.
func UnknownProbePort(c *corev1.Container) string {
	for _, p := range []struct {
		field string
		*corev1.Probe
	}{{"readinessProbe", c.ReadinessProbe}, {"startupProbe", c.StartupProbe}} {
		var how, name string
		switch {
		case p.Probe == nil:
		case p.HTTPGet != nil:
			how = "httpGet"
			name = p.HTTPGet.Port.StrVal
		case p.TCPSocket != nil:
			how = "tcpSocket"
			name = p.TCPSocket.Port.StrVal
		}
		declared := slices.ContainsFunc(c.Ports, func(port corev1.ContainerPort) bool { return port.Name == name })
		if _, err := strconv.Atoi(name); name != "" && err != nil && !declared {
			const format = "%s.%s.port is %q, and container %q has no port of that name"
			return fmt.Sprintf(format, p.field, how, name, c.Name)
		}
	}
	return ""
}

// firstSuccess returns the time at which probe p first reaches its success threshold. Probing begins no earlier than
// probingStart, and attempts fail until the container starts listening at listenTime. If p is nil, the result is
// probingStart. All times count from the start of the container.
func firstSuccess(p *corev1.Probe, probingStart, listenTime time.Duration) time.Duration {
	if p == nil {
		return probingStart
	}
	period := defaultProbePeriod
	if p.PeriodSeconds > 0 {
		period = seconds(int64(p.PeriodSeconds))
	}
	at := max(probingStart, seconds(int64(p.InitialDelaySeconds)))
	if at < listenTime {
		at += (listenTime - at + period - 1) / period * period
	}
	return min(maxDelay, at+time.Duration(min(max(p.SuccessThreshold, 1)-1, 100))*period)
}

// seconds converts n seconds to a Duration, and clamps it to the range from 0 to maxDelay.
func seconds(n int64) time.Duration {
	return time.Duration(min(max(n, 0), int64(maxDelay/time.Second))) * time.Second
}

func parseDelay(text string) (d time.Duration, valid bool) {
	d, err := time.ParseDuration(text)
	if err != nil || d < 0 || d > maxDelay {
		return 0, false
	}
	return d, true
}

func parseExitCode(text string) (code int32, valid bool) {
	n, err := strconv.ParseUint(text, 10, 8)
	if err != nil {
		return 0, false
	}
	return int32(n), true
}

// LifeProblems validates the annotations that describe a Pod's simulated processes, such as StartAfterAnnotation. The
// parameter path is the field path of the metadata that holds the annotations, such as "spec.template.metadata".
func LifeProblems(path string, annotations map[string]string) []Problem {
	p := &problems{}
	for _, key := range []string{StartAfterAnnotation, StopAfterAnnotation, RunForAnnotation, ExitCodeAnnotation} {
		text, given := annotations[key]
		_, isDelay := parseDelay(text)
		_, isCode := parseExitCode(text)
		switch field := path + ".annotations[" + key + "]"; {
		case !given:
		case key == ExitCodeAnnotation && !isCode:
			p.invalid(field, text, "0 to 255")
		case key == RunForAnnotation && !isDelay && text != Forever:
			p.invalid(field, text, "a duration from 0s to 1h, or %s", Forever)
		case key != ExitCodeAnnotation && key != RunForAnnotation && !isDelay:
			p.invalid(field, text, "a duration from 0s to 1h")
		}
	}
	return p.list
}

// Hook classifies the preStop hook of a container.
type Hook int

// These are the kinds of preStop hooks.
const (
	NoHook      Hook = iota
	SleepHook        // sleeps for a known time
	UnknownHook      // runs a program or sends a request; assumed to take no time
)

// Stop describes when one container of a deleted Pod stops serving.
type Stop struct {
	Container *corev1.Container
	// Field is the path of the container in the Pod's spec, such as "containers[0]".
	Field string
	// After is the time from the deletion of the Pod until the container stops.
	After time.Duration
	Hook  Hook
	// Killed is set if the grace period ends before the container would stop by itself.
	Killed bool
}

// StopsOf returns when each regular container and sidecar of a Pod stops after the Pod is deleted. Each container runs
// its preStop hook and then receives SIGTERM. Sidecars receive SIGTERM only after the regular containers have stopped.
func StopsOf(pod *corev1.Pod) []Stop {
	grace := ptr.Deref(pod.Spec.TerminationGracePeriodSeconds, corev1.DefaultTerminationGracePeriodSeconds)
	limit := seconds(ptr.Deref(pod.DeletionGracePeriodSeconds, grace))
	drains, _ := parseDelay(pod.Annotations[StopAfterAnnotation])
	var stops []Stop
	var regular time.Duration
	for i, c := range Running(&pod.Spec) {
		s := Stop{Container: c, Field: fmt.Sprintf("containers[%d]", i)}
		s.After, s.Hook = preStop(c)
		if i < len(pod.Spec.Containers) {
			s.After += drains
			regular = max(regular, s.After)
		} else {
			at := slices.IndexFunc(pod.Spec.InitContainers, func(o corev1.Container) bool { return o.Name == c.Name })
			s.Field = fmt.Sprintf("initContainers[%d]", at)
			s.After = max(s.After, regular)
		}
		s.After, s.Killed = min(s.After, limit), s.After > limit
		stops = append(stops, s)
	}
	return stops
}

// Lingers returns how long a Pod keeps running after its deletion, which is the time until its last container stops.
func Lingers(pod *corev1.Pod) time.Duration {
	var longest time.Duration
	for _, s := range StopsOf(pod) {
		longest = max(longest, s.After)
	}
	return longest
}

func preStop(c *corev1.Container) (time.Duration, Hook) {
	if c.Lifecycle == nil || c.Lifecycle.PreStop == nil {
		return 0, NoHook
	}
	switch hook := c.Lifecycle.PreStop; {
	case hook.Sleep != nil:
		return seconds(hook.Sleep.Seconds), SleepHook
	case hook.Exec != nil:
		if d, ok := leadingSleep(hook.Exec.Command); ok {
			return d, SleepHook
		}
	}
	return 0, UnknownHook
}

// leadingSleep returns how long a command sleeps before it does anything else, or false if it does not start with a
// sleep. A later sleep in a shell script does not count, because an earlier step may already have stopped the
// container's server.
func leadingSleep(command []string) (time.Duration, bool) {
	if len(command) >= 3 && slices.Contains([]string{"sh", "bash", "ash", "dash"}, path.Base(command[0])) &&
		strings.HasPrefix(command[1], "-") && strings.Contains(command[1], "c") {
		script := strings.NewReplacer("&&", ";", "\n", ";").Replace(strings.TrimSpace(command[2]))
		first, _, _ := strings.Cut(script, ";")
		command = strings.Fields(strings.TrimPrefix(first, "exec "))
	}
	if len(command) != 2 || path.Base(command[0]) != "sleep" {
		return 0, false
	}
	d, err := time.ParseDuration(command[1])
	if err != nil {
		d, err = time.ParseDuration(command[1] + "s")
	}
	return min(d, maxDelay), err == nil && d >= 0
}
