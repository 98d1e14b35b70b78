package bundle

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/tools/remotecommand"

	"towtank/internal/remote"
	"towtank/lib/escape"
	"towtank/lib/execerror"
)

// Timeouts and limits for reading a cluster.
const (
	connectTimeout     = 10 * time.Second // for listing the agents, which is the first request
	requestTimeout     = time.Minute      // for other API requests
	defaultNodeTimeout = 30 * time.Second // for a command or a log of a node
	pageSize           = 500
	maxConcurrentNodes = 8
)

// Source reads API objects, node state and logs from a real cluster that runs Towtank.
type Source struct {
	*remote.Cluster
	// Exec runs a command in an agent's container, and returns its standard output.
	Exec func(ctx context.Context, agent *corev1.Pod, command ...string) ([]byte, error)
	// NodeTimeout is the timeout for running one command on a node, or for reading one container log.
	NodeTimeout time.Duration
	// Progress, if set, is called with the number of nodes that a stage of Write has finished, and the total. Calls are
	// never concurrent.
	Progress func(stage string, done, of int)

	agentByNode map[string]*corev1.Pod
}

// Open lists the agent Pods of the cluster c, and returns a Source that reads the nodes through them.
func Open(ctx context.Context, c *remote.Cluster) (*Source, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	s := &Source{Cluster: c, NodeTimeout: defaultNodeTimeout}
	s.Exec = s.exec
	var err error
	if s.agentByNode, err = c.Agents(ctx); err != nil && !errors.Is(err, remote.ErrNoAgent) && !isAccessDenied(err) {
		err = fmt.Errorf("no cluster answers: %w", err)
	}
	return s, wrapAccessDenied(err)
}

// Nodes returns the sorted names of the nodes that have an agent.
func (s *Source) Nodes() []string { return slices.Sorted(maps.Keys(s.agentByNode)) }

// namespace returns the namespace that Towtank is installed in, taken from an agent Pod. Objects in other namespaces
// may belong to a tenant, even if they have Towtank's labels.
func (s *Source) namespace() string { return s.agentByNode[s.Nodes()[0]].Namespace }

// isAccessDenied reports whether err means that the API server did not authenticate or authorize the user.
func isAccessDenied(err error) bool {
	return apierrors.IsForbidden(err) || apierrors.IsUnauthorized(err) || isExecForbidden(err)
}

// isExecForbidden reports whether err means that the user may not exec into a Pod. It matches the error text, because
// the status code is the same when a kubelet rejects the API server.
func isExecForbidden(err error) bool {
	return err != nil && strings.Contains(err.Error(), ` is forbidden: User "`)
}

// wrapAccessDenied prefixes an access error with "missing rights". It returns other errors unchanged.
func wrapAccessDenied(err error) error {
	if isAccessDenied(err) {
		return fmt.Errorf("missing rights: %w", err)
	}
	return err
}

func (s *Source) exec(ctx context.Context, agent *corev1.Pod, command ...string) ([]byte, error) {
	var out lockedBuffer
	err := s.stream(ctx, agent, &out, command...)
	return out.Bytes(), err
}

// stream runs a command in an agent's container, and copies the command's standard output to the writer out as it
// arrives. If the command fails and has written to standard error, that text becomes the returned error.
func (s *Source) stream(ctx context.Context, agent *corev1.Pod, out io.Writer, command ...string) error {
	execOptions := &corev1.PodExecOptions{Container: "agent", Command: command, Stdout: true, Stderr: true}
	url := s.Kube.CoreV1().RESTClient().Post().Resource("pods").Namespace(agent.Namespace).Name(agent.Name).
		SubResource("exec").VersionedParams(execOptions, scheme.ParameterCodec).URL()
	e, err := remotecommand.NewWebSocketExecutor(s.Config, "GET", url.String())
	if err != nil {
		return err
	}
	var stderr lockedBuffer
	// client-go logs every stream that breaks, and does not notice the end of ctx while it waits for the kubelet.
	quiet := logr.NewContext(ctx, logr.Discard())
	done := make(chan error, 1)
	go func() { done <- e.StreamWithContext(quiet, remotecommand.StreamOptions{Stdout: out, Stderr: &stderr}) }()
	select {
	case err = <-done:
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if text := strings.TrimSpace(string(stderr.Bytes())); err != nil && text != "" {
		err = errors.New(text)
	}
	return execerror.Explain(err)
}

// lockedBuffer is a buffer that is safe for concurrent use, because a stream that has timed out may still write to it
// while the caller reads it.
type lockedBuffer struct {
	mu   sync.Mutex
	data []byte
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.data = append(b.data, p...)
	return len(p), nil
}

// Bytes returns what was written so far.
func (b *lockedBuffer) Bytes() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clip(b.data)
}

// runOnNode runs a command in the agent container of a node, and returns its output. If the command times out,
// runOnNode returns the partial output and a timeoutError.
func (s *Source) runOnNode(ctx context.Context, node string, command ...string) ([]byte, error) {
	if s.agentByNode[node] == nil {
		return nil, errNoAgent
	}
	ctx, cancel := context.WithTimeout(ctx, s.NodeTimeout)
	defer cancel()
	out, err := s.Exec(ctx, s.agentByNode[node], command...)
	if errors.Is(err, context.DeadlineExceeded) {
		return out, timeoutError{s.NodeTimeout}
	}
	return out, err
}

var errNoAgent = errors.New("it has no agent")

// timeoutError is returned when running a command on a node, or reading a log, exceeds the timeout.
type timeoutError struct{ limit time.Duration }

func (e timeoutError) Error() string {
	return fmt.Sprintf("the node has not answered within %s", e.limit)
}

// snapshot returns the output of "towtank-agent node --json" on a node, which is the JSON of a snapshot.Node.
func (s *Source) snapshot(ctx context.Context, node string) ([]byte, error) {
	data, err := s.runOnNode(ctx, node, "towtank-agent", "node", "--json")
	if err == nil && !json.Valid(data) {
		err = errors.New("the answer of its agent is cut off")
	}
	return data, err
}

// readProblem formats a line of the bundle's problems.txt, such as "Node n1 was not read: ...". The line says that the
// given item could not be read because of err.
func readProblem(item string, err error) string {
	return escape.Line(item + " was not read: " + err.Error())
}

// list returns a JSON List, with one object per line, of the API server's objects of the resources in kinds. It passes
// the options o to each request, and removes the fields that may hold secrets. If the function filter is not nil, the
// List has only the objects for which filter returns true. Resources that the API server does not serve are skipped.
func (s *Source) list(ctx context.Context, kinds []resource, o metav1.ListOptions,
	filter func(*unstructured.Unstructured) bool) ([]byte, error) {
	var items [][]byte
	for _, r := range kinds {
		o.Limit = pageSize
		o.Continue = ""
		for versions := r.versions; len(versions) > 0; {
			requestCtx, cancel := context.WithTimeout(ctx, requestTimeout)
			page, err := s.Dynamic.Resource(r.withVersion(versions[0])).List(requestCtx, o)
			cancel()
			if apierrors.IsNotFound(err) {
				versions = versions[1:]
				continue
			} else if err != nil {
				return nil, wrapAccessDenied(err)
			}
			for i := range page.Items {
				if item := &page.Items[i]; filter == nil || filter(item) {
					items = append(items, redactedJSON(item))
				}
			}
			o.Continue = page.GetContinue()
			if o.Continue == "" {
				break
			}
		}
	}
	return asList(items), nil
}

func asList(items [][]byte) []byte {
	return fmt.Appendf(nil, "{\"apiVersion\":\"v1\",\"kind\":\"List\",\"items\":[\n%s\n]}\n",
		bytes.Join(items, []byte(",\n")))
}

// Read returns a Bundle with the cluster's API objects and the agents' settings. ReadNodes adds the node snapshots.
func (s *Source) Read(ctx context.Context) (*Bundle, error) {
	objects, err := s.list(ctx, networkResources, metav1.ListOptions{}, nil)
	if err != nil {
		return nil, err
	}
	b := &Bundle{Name: s.Config.Host, objects: objects, snapshotByNode: map[string][]byte{}}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// Ignore an error: the settings are needed only if no node can be read, and then Plan warns that they are missing.
	m, err := s.Kube.CoreV1().ConfigMaps(s.namespace()).Get(ctx, agentConfigMap, metav1.GetOptions{})
	if err == nil {
		b.settings = []byte(m.Data[settingsFile])
	}
	return b, nil
}

// ReadNodes adds the snapshots of the given nodes to the bundle b. A node that cannot be read is recorded as a problem
// in the bundle. ReadNodes returns an error only if the user may not exec into the agent Pods.
func (s *Source) ReadNodes(ctx context.Context, b *Bundle, nodes []string) error {
	var mu sync.Mutex
	return forEachNode(nodes, func(node string) error {
		data, err := s.snapshot(ctx, node)
		mu.Lock()
		defer mu.Unlock()
		switch {
		case isExecForbidden(err):
			return wrapAccessDenied(err)
		case err != nil:
			b.problems = append(b.problems, readProblem("Node "+node, err))
		default:
			b.snapshotByNode[node] = data
		}
		return nil
	})
}

// forEachNode calls the given function for each node, with at most maxConcurrentNodes calls at a time. After a call
// fails, it skips the remaining nodes, and returns the first error.
func forEachNode(nodes []string, do func(node string) error) error {
	var firstErr atomic.Pointer[error]
	var all sync.WaitGroup
	slots := make(chan struct{}, maxConcurrentNodes)
	for _, node := range nodes {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			if firstErr.Load() != nil {
				return
			}
			if err := do(node); err != nil {
				firstErr.CompareAndSwap(nil, &err)
			}
		})
	}
	all.Wait()
	if firstErr.Load() != nil {
		return *firstErr.Load()
	}
	return nil
}
