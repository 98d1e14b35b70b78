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

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/tools/remotecommand"

	"towtank/e2e/remote"
	"towtank/internal/ground/plain"
)

// Limits of reading a cluster.
const (
	connectTimeout  = 10 * time.Second // for the first request, or there is no cluster
	requestTimeout = time.Minute      // for any other
	defaultNodeTimeout    = 30 * time.Second // for a command or a log of a node
	pageSize      = 500
	maxConcurrentNodes   = 8
)

// Source is a real cluster with agents.
type Source struct {
	*remote.Cluster
	// Exec runs a command in an agent's container, and returns what it prints.
	Exec func(ctx context.Context, agent *corev1.Pod, command ...string) ([]byte, error)
	// NodeWithin limits each command and each log of a node.
	NodeWithin time.Duration
	// Progress, if set, is told how many nodes a stage of Write has done. Calls do not overlap.
	Progress func(stage string, done, of int)

	agentByNode map[string]*corev1.Pod
}

// Open finds the agents of a cluster.
func Open(ctx context.Context, c *remote.Cluster) (*Source, error) {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	s := &Source{Cluster: c, NodeWithin: defaultNodeTimeout}
	s.Exec = s.exec
	var err error
	if s.agentByNode, err = c.Agents(ctx); err != nil && !errors.Is(err, remote.ErrNoAgent) && !isAccessDenied(err) {
		err = fmt.Errorf("no cluster answers: %w", err)
	}
	return s, wrapAccessDenied(err)
}

// Nodes returns those that have an agent, sorted.
func (s *Source) Nodes() []string { return slices.Sorted(maps.Keys(s.agentByNode)) }

// namespace returns the namespace that Towtank is installed in. Objects with its labels elsewhere may be a tenant's.
func (s *Source) namespace() string { return s.agentByNode[s.Nodes()[0]].Namespace }

// isAccessDenied reports whether the API server has refused who asks.
func isAccessDenied(err error) bool {
	return apierrors.IsForbidden(err) || apierrors.IsUnauthorized(err) || isExecForbidden(err)
}

// isExecForbidden goes by the text: a kubelet that refuses the API server gives the same status.
func isExecForbidden(err error) bool {
	return err != nil && strings.Contains(err.Error(), ` is forbidden: User "`)
}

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

// stream runs a command in an agent's container, and writes its output as it comes.
func (s *Source) stream(ctx context.Context, agent *corev1.Pod, out io.Writer, command ...string) error {
	execOptions := &corev1.PodExecOptions{Container: "agent", Command: command, Stdout: true, Stderr: true}
	url := s.Kube.CoreV1().RESTClient().Post().Resource("pods").Namespace(agent.Namespace).Name(agent.Name).
		SubResource("exec").VersionedParams(execOptions, scheme.ParameterCodec).URL()
	e, err := remotecommand.NewWebSocketExecutor(s.Config, "GET", url.String())
	if err != nil {
		return err
	}
	var stderr lockedBuffer
	if err = e.StreamWithContext(ctx, remotecommand.StreamOptions{Stdout: out, Stderr: &stderr}); ctx.Err() != nil {
		return ctx.Err()
	}
	if text := strings.TrimSpace(string(stderr.Bytes())); err != nil && text != "" {
		err = errors.New(text)
	}
	return err
}

// lockedBuffer can be read while a stream that has timed out still writes to it.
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

// runOnNode runs a command on a node. If that takes too long, it returns what was printed until then, and a timeoutError.
func (s *Source) runOnNode(ctx context.Context, node string, command ...string) ([]byte, error) {
	if s.agentByNode[node] == nil {
		return nil, errNoAgent
	}
	ctx, cancel := context.WithTimeout(ctx, s.NodeWithin)
	defer cancel()
	out, err := s.Exec(ctx, s.agentByNode[node], command...)
	if errors.Is(err, context.DeadlineExceeded) {
		return out, timeoutError{s.NodeWithin}
	}
	return out, err
}

var errNoAgent = errors.New("it has no agent")

// timeoutError is the error of a command or a log that did not end in time.
type timeoutError struct{ limit time.Duration }

func (e timeoutError) Error() string { return fmt.Sprintf("the node has not answered within %s", e.limit) }

// snapshot reads a node.
func (s *Source) snapshot(ctx context.Context, node string) ([]byte, error) {
	data, err := s.runOnNode(ctx, node, "towtank-agent", "node", "--json")
	switch {
	case err != nil && strings.Contains(err.Error(), "unknown flag: --json"):
		err = errors.New("its agent is of release 0.1, which cannot tell what is on a node")
	case err == nil && !json.Valid(data):
		err = errors.New("the answer of its agent is cut off")
	}
	return data, err
}

func readProblem(what string, err error) string {
	return plain.Line(what + " was not read: " + err.Error())
}

// list returns the redacted objects of some resources as a List, one a line. A resource that is not served has none.
func (s *Source) list(ctx context.Context, kinds []resource, o metav1.ListOptions,
	wanted func(*unstructured.Unstructured) bool) ([]byte, error) {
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
				if item := &page.Items[i]; wanted == nil || wanted(item) {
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

// Read returns the objects of the cluster, as a bundle without nodes.
func (s *Source) Read(ctx context.Context) (*Bundle, error) {
	objects, err := s.list(ctx, networkResources, metav1.ListOptions{}, nil)
	if err != nil {
		return nil, err
	}
	b := &Bundle{Name: s.Config.Host, objects: objects, snapshotByNode: map[string][]byte{}}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// They are needed only if no node can be read, and Plan tells if they are missing then.
	m, err := s.Kube.CoreV1().ConfigMaps(s.namespace()).Get(ctx, agentConfigMap, metav1.GetOptions{})
	if err == nil {
		b.settings = []byte(m.Data[settingsFile])
	}
	return b, nil
}

// ReadNodes adds nodes to a bundle. One that cannot be read is a problem of the bundle; only missing rights are an
// error.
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

// forEachNode does something for a few nodes at a time, until it fails for one.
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
