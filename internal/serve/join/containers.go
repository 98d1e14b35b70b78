package join

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"path"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/cri-streaming/pkg/streaming/remotecommand"
	"k8s.io/utils/exec"

	"towtank/internal/serve/podexec"
	"towtank/sim/kube"
)

// commandOf returns the command and arguments of a Pod's first container. It prepends "curl" if the container relies on
// the entry point of an image such as curlimages/curl.
func commandOf(pod *corev1.PodSpec) []string {
	c := &pod.Containers[0]
	command := slices.Concat(c.Command, c.Args)
	if len(c.Command) == 0 && len(c.Args) > 0 && strings.HasPrefix(path.Base(c.Image), "curl") &&
		!podexec.Simulates(command) && !isShell(command[:1]) {
		return append([]string{"curl"}, command...)
	}
	return command
}

func isShell(command []string) bool {
	return len(command) == 1 && slices.Contains([]string{"sh", "bash", "ash"}, path.Base(command[0]))
}

// runsOnce reports whether pod is a running one-shot Pod whose command can be simulated. The command's exit status
// decides the outcome of such a Pod.
//
// A Pod is one-shot if it belongs to a Job. It is also one-shot if it has no owner and restartPolicy Never, as with
// kubectl run --restart=Never and helm test.
func runsOnce(pod *corev1.Pod) bool {
	once := isJobPod(pod) || (pod.Spec.RestartPolicy == corev1.RestartPolicyNever && len(pod.OwnerReferences) == 0)
	return once && pod.Status.Phase == corev1.PodRunning && canRunCommand(&pod.Spec, pod.Annotations)
}

// canRunCommand reports whether the simulator can run the command of a Pod. Package podexec must support the command,
// and the Pod must have exactly one container. The Pod must not use the host network, or have the annotation that sets
// a fixed exit code.
func canRunCommand(pod *corev1.PodSpec, annotations map[string]string) bool {
	return len(pod.Containers) == 1 && !pod.HostNetwork && annotations[kube.ExitCodeAnnotation] == "" &&
		podexec.Simulates(commandOf(pod))
}

func isJobPod(pod *corev1.Pod) bool {
	owner := metav1.GetControllerOfNoCopy(pod)
	return owner != nil && owner.Kind == string(kube.KindJob)
}

// runCommands simulates the container command of each Pod that is queued in n.pendingCommands, such as the newly
// started Pod of a Job, and empties that queue. It also discards the stored output of Pods that have been deleted.
func (n *Nodes) runCommands() {
	for key := range n.pendingCommands {
		delete(n.pendingCommands, key)
		if pod := n.pod(key); pod != nil && runsOnce(pod) && n.world.PodNetns(key) != "" {
			n.handleExit(key, podexec.Run(n.world, key, commandOf(&pod.Spec)))
		}
	}
	maps.DeleteFunc(n.outputByPod, func(key string, o commandOutput) bool {
		pod := n.pod(key)
		return pod == nil || pod.UID != o.podUID
	})
}

// commandOutput is the result of a Pod's simulated command, which is served as the Pod's log.
type commandOutput struct {
	podexec.Result
	podUID types.UID
}

func (n *Nodes) pod(key string) *corev1.Pod {
	pod, _ := n.local(objectID{kube.KindPod, key}).(*corev1.Pod)
	return pod
}

// handleExit stores the result of a Pod's simulated command, and terminates the Pod unless its restartPolicy would
// restart the container. The Pod of a Job is always terminated. The key is the Pod's "namespace/name".
func (n *Nodes) handleExit(key string, result podexec.Result) {
	pod := n.pod(key)
	if pod == nil {
		return
	}
	n.outputByPod[key] = commandOutput{result, pod.UID}
	policy := pod.Spec.RestartPolicy
	restarts := policy == corev1.RestartPolicyAlways || (policy == corev1.RestartPolicyOnFailure && result.Status != 0)
	if restarts && !isJobPod(pod) { // a Job retries with a new Pod, which counts like a restart
		return
	}
	if err := n.world.ExitPod(key, int32(result.Status)); err != nil {
		n.warn("ending Pod %s: %v", key, err)
	}
}

func podOf(r *http.Request) string { return r.PathValue("namespace") + "/" + r.PathValue("pod") }

// serveLogs serves a Pod's log: the output of its simulated command, or an empty response if it has run none.
func (n *Nodes) serveLogs(w http.ResponseWriter, r *http.Request) {
	n.Lock()
	o := n.outputByPod[podOf(r)]
	n.Unlock()
	w.Header().Set("Content-Type", "text/plain")
	fmt.Fprint(w, o.Stdout, o.Stderr)
}

// serveExecOrAttach serves the kubelet's exec and attach endpoints.
func (n *Nodes) serveExecOrAttach(w http.ResponseWriter, r *http.Request) {
	streams, err := remotecommand.NewOptions(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	protocols := remotecommand.SupportedStreamingProtocols
	if strings.HasPrefix(r.URL.Path, "/attach/") {
		remotecommand.ServeAttach(w, r, executor{n}, podOf(r), "", "", streams, time.Hour, requestTimeout, protocols)
		return
	}
	remotecommand.ServeExec(w, r, executor{n}, podOf(r), "", "", r.URL.Query()["command"], streams, time.Hour,
		requestTimeout, protocols)
}

type executor struct{ n *Nodes }

// run simulates a command line in a Pod, writes the output to stdout and stderr, and returns the result. The parameter
// pod is the Pod's "namespace/name", and tty is true if the client has a terminal.
//
// If the command is a shell, stdin is not nil and tty is false, run simulates each line of stdin as a command, and
// returns the last result.
func (e executor) run(pod string, command []string, stdin io.Reader, stdout, stderr io.Writer,
	tty bool,
) podexec.Result {
	var r podexec.Result
	if isShell(command) && stdin != nil && !tty {
		lines := bufio.NewScanner(stdin)
		for r.Status != podexec.NotSimulated && lines.Scan() && lines.Text() != "exit" {
			if strings.TrimSpace(lines.Text()) != "" {
				r = e.run(pod, []string{"sh", "-c", lines.Text()}, nil, stdout, stderr, tty)
			}
		}
		return r
	}
	e.n.Lock()
	r = podexec.Run(e.n.world, pod, command)
	e.n.Unlock()
	if stderr == nil {
		stderr = stdout // a terminal has one stream
	}
	if stdout != nil {
		fmt.Fprint(stdout, r.Stdout)
	}
	if stderr != nil {
		fmt.Fprint(stderr, r.Stderr)
	}
	return r
}

// inputGrace is how long a finished command waits for the client to close its standard input.
const inputGrace = time.Second

// awaitEndOfInput discards stdin until the client closes it, or for inputGrace. If the end of the input arrives after
// this server has closed the connection, the client may lose output that is still on its way. A terminal sends no such
// end, so there is no wait for one.
func awaitEndOfInput(stdin io.Reader, tty bool) {
	if stdin == nil || tty {
		return
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = io.Copy(io.Discard, stdin) // It ends with the connection at the latest.
	}()
	select {
	case <-ended:
	case <-time.After(inputGrace):
	}
}

func (e executor) ExecInContainer(_ context.Context, pod, _, _ string, command []string, stdin io.Reader,
	stdout, stderr io.WriteCloser, tty bool, _ <-chan remotecommand.TerminalSize, _ time.Duration,
) error {
	defer awaitEndOfInput(stdin, tty)
	if r := e.run(pod, command, stdin, stdout, stderr, tty); r.Status != 0 {
		return exec.CodeExitError{Err: fmt.Errorf("exit status %d", r.Status), Code: r.Status}
	}
	return nil
}

// AttachContainer simulates the command in the spec of a Pod, and sends the output to the attached client. The
// parameter key is the Pod's "namespace/name". It returns an error if the Pod does not exist or has an owner reference.
func (e executor) AttachContainer(_ context.Context, key, _, _ string, stdin io.Reader, stdout, stderr io.WriteCloser,
	tty bool, _ <-chan remotecommand.TerminalSize,
) error {
	defer awaitEndOfInput(stdin, tty)
	e.n.Lock()
	pod := e.n.pod(key)
	e.n.Unlock()
	if pod == nil || len(pod.OwnerReferences) > 0 {
		return fmt.Errorf("attaching to Pod %s is not simulated: only to a Pod without an owner", key)
	}
	r := e.run(key, commandOf(&pod.Spec), stdin, stdout, stderr, tty)
	e.n.Lock()
	defer e.n.Unlock()
	e.n.handleExit(key, r)
	return nil
}
