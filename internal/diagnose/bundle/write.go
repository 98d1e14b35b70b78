package bundle

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"io"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"towtank/agent/inspect/snapshot"
	"towtank/lib/version"
)

// archiveRoot is the directory that contains all files of an archive.
const archiveRoot = "towtank-bundle"

// maxLogLines is the number of lines that are kept from the end of each container log.
const maxLogLines = 20_000

// hostScript prints a node's whole network configuration, including the parts that Towtank does not manage. If a tool
// fails, its error message replaces its output.
const hostScript = `for c in "uname -a" "ip -d address" "ip route show table all" "ip rule" "ip -6 rule" \
  "ip neighbour" "iptables-save -c" "ip6tables-save -c" "ipset save" "nft list ruleset"; do
  echo "# $c"; $c 2>&1; echo
done`

// nodeTextFiles lists the commands that are run on each node, and the file that stores the output of each. These files
// are only for people to read.
var nodeTextFiles = []struct {
	file    string
	command []string
}{
	{"status.txt", []string{"towtank-agent", "status"}},
	{"store.txt", []string{"towtank-agent", "store"}},
	{"drops.txt", []string{"towtank-agent", "drops"}},
	{"host.txt", []string{"sh", "-c", hostScript}},
}

// archive writes the tar file of a bundle, and collects a message for each item that could not be read. It is safe for
// concurrent use.
type archive struct {
	now time.Time

	mu       sync.Mutex
	tar      *tar.Writer
	problems []string
}

// add writes data to the archive, as a file with the given name.
//
// The parameter err is the error that the caller got when it read the data. If err is context.Canceled, add returns it.
// For any other non-nil err, add writes no file, records the problem "<description> was not read", and returns nil.
//
// An error from add, which means cancellation or a failed write, aborts the bundle.
func (a *archive) add(name, description string, data []byte, err error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case errors.Is(err, context.Canceled):
		return err
	case err != nil:
		a.problems = append(a.problems, readProblem(description, err))
		return nil
	}
	h := &tar.Header{Name: path.Join(archiveRoot, name), Mode: 0o600, Size: int64(len(data)), ModTime: a.now}
	if err := a.tar.WriteHeader(h); err != nil {
		return err
	}
	_, err = a.tar.Write(data)
	return err
}

// addText is like add, but keeps partial output. If reading failed with err after some data had arrived, addText writes
// that data, and records that the end of the file is missing.
func (a *archive) addText(name string, data []byte, err error) error {
	if err == nil || len(data) == 0 || errors.Is(err, context.Canceled) {
		return a.add(name, name, data, err)
	}
	return cmp.Or(a.add(name, name, data, nil), a.add(name, "The end of "+name, nil, err))
}

// Write writes a bundle of the cluster to w as a gzipped tar file, including the state and logs of the given nodes. It
// returns a message for each item that could not be read.
func (s *Source) Write(ctx context.Context, w io.Writer, nodes []string, now time.Time) (problems []string, err error) {
	b, err := s.Read(ctx)
	if err != nil {
		return nil, err
	}
	packed := gzip.NewWriter(w)
	a := &archive{now: now, tar: tar.NewWriter(packed)}
	if _, cluster, err := b.parse(); err == nil {
		for name := range cluster.Nodes {
			if s.agentByNode[name] == nil {
				a.problems = append(a.problems, readProblem("Node "+name, errNoAgent))
			}
		}
	}
	first, _ := json.Marshal(header{formatVersion, version.Source(), now.UTC().Truncate(time.Second)}) // plain data
	err = cmp.Or(a.add(headerFile, "", append(first, '\n'), nil), a.add(objectsFile, "", b.objects, nil))
	if err == nil && b.settings != nil {
		err = a.add(settingsFile, "", b.settings, nil)
	}
	if err != nil {
		return nil, err
	}
	// Read the nodes right after the API objects, because any change in between shows up as a difference.
	if err := s.runStage("flows", nodes, func(node string) error { return s.writeSnapshot(ctx, a, node) }); err != nil {
		return nil, err
	}
	if warning := s.changesSince(ctx, b); warning != "" {
		a.problems = append(a.problems, warning)
	}
	if err := s.runStage("status", nodes, func(node string) error { return s.writeTexts(ctx, a, node) }); err != nil {
		return nil, err
	}
	if err := s.writeConnectionCounts(ctx, a, b, nodes); err != nil {
		return nil, err
	}
	if err := s.writeInstallation(ctx, a, nodes); err != nil {
		return nil, err
	}
	slices.Sort(a.problems)
	return a.problems, cmp.Or(a.add(problemsFile, "", []byte(strings.Join(append(a.problems, ""), "\n")), nil),
		a.tar.Close(), packed.Close())
}

// runStage calls the function do for each of the given nodes, concurrently, and returns the first error. It reports the
// number of finished nodes to s.Progress, with the parameter name as the label of this stage of the work.
func (s *Source) runStage(name string, nodes []string, do func(node string) error) error {
	var mu sync.Mutex
	done := 0
	report := func(more int) {
		mu.Lock()
		defer mu.Unlock()
		done += more
		if s.Progress != nil {
			s.Progress(name, done, len(nodes))
		}
	}
	report(0)
	return forEachNode(nodes, func(node string) error {
		defer report(1)
		return do(node)
	})
}

// runConcurrently runs all requests in parallel, and returns the first of their errors. As a result, a node that does
// not respond costs one timeout instead of one per request.
func runConcurrently(requests []func() error) error {
	errs := make([]error, len(requests))
	var all sync.WaitGroup
	for i, do := range requests {
		all.Go(func() { errs[i] = do() })
	}
	all.Wait()
	return cmp.Or(errs...)
}

func (s *Source) writeSnapshot(ctx context.Context, a *archive, node string) error {
	data, readErr := s.snapshot(ctx, node)
	if isExecForbidden(readErr) {
		return wrapAccessDenied(readErr)
	}
	if err := a.add(nodeFile(node, snapshotFile), "Node "+node, data, readErr); err != nil || readErr != nil {
		return err
	}
	var n snapshot.Node
	var text bytes.Buffer
	err := json.Unmarshal(data, &n)
	_ = n.Print(&text) // writing to a buffer cannot fail
	return a.add(nodeFile(node, "flows.txt"), "Node "+node, text.Bytes(), err)
}

func (s *Source) writeTexts(ctx context.Context, a *archive, node string) error {
	var requests []func() error
	for _, f := range nodeTextFiles {
		requests = append(requests, func() error {
			data, err := s.runOnNode(ctx, node, f.command...)
			return a.addText(nodeFile(node, f.file), data, err)
		})
	}
	return runConcurrently(requests)
}

// writeInstallation adds Towtank's DaemonSets, Deployments and agent ConfigMap to the archive, and the Events about
// networking. It also adds the logs of the controller, and of Towtank's Pods on the given nodes.
func (s *Source) writeInstallation(ctx context.Context, a *archive, nodes []string) error {
	ours := metav1.ListOptions{LabelSelector: towtankSelector}
	own, err := s.list(ctx, installationResources, ours, func(o *unstructured.Unstructured) bool {
		return o.GetNamespace() == s.namespace() && (o.GetKind() != "ConfigMap" || o.GetName() == agentConfigMap)
	})
	if err := a.add("installation.json", "The installation", own, err); err != nil {
		return err
	}
	events, err := s.list(ctx, []resource{{"", "events", v1}}, metav1.ListOptions{}, isNetworkEvent)
	if err := a.add("events.json", "events.json", events, err); err != nil {
		return err
	}
	pods, err := s.Kube.CoreV1().Pods(s.namespace()).List(ctx, ours)
	if err != nil {
		return a.add("logs", "logs/", nil, err)
	}
	var controllers []*corev1.Pod
	byNode := map[string][]*corev1.Pod{}
	for i := range pods.Items {
		p := &pods.Items[i]
		if node := p.Spec.NodeName; slices.Contains(nodes, node) {
			byNode[node] = append(byNode[node], p)
		} else if p.Labels["app.kubernetes.io/component"] == "controller" {
			controllers = append(controllers, p)
		}
	}
	if err := s.writeLogs(ctx, a, controllers); err != nil {
		return err
	}
	return s.runStage("logs", nodes, func(node string) error { return s.writeLogs(ctx, a, byNode[node]) })
}

// isNetworkEvent reports whether an Event comes from Towtank, or reports that a Pod's network could not be set up.
func isNetworkEvent(e *unstructured.Unstructured) bool {
	from, _, _ := unstructured.NestedString(e.Object, "source", "component")
	reason, _, _ := unstructured.NestedString(e.Object, "reason")
	return strings.HasPrefix(from, "towtank") || reason == "FailedCreatePodSandBox" || reason == "NetworkNotReady"
}

func (s *Source) writeLogs(ctx context.Context, a *archive, pods []*corev1.Pod) error {
	var requests []func() error
	for _, p := range pods {
		for _, c := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
			for _, previous := range slices.Compact([]bool{false, c.RestartCount > 0}) {
				name := path.Join("logs", p.Name, c.Name) + ".log"
				if previous {
					name = path.Join("logs", p.Name, c.Name) + ".previous.log"
				}
				requests = append(requests, func() error {
					data, err := s.log(ctx, p, c.Name, previous)
					return a.addText(name, data, err)
				})
			}
		}
	}
	return runConcurrently(requests)
}

// log returns the last maxLogLines lines of the log of a container in the Pod p. If previous is true, it reads the log
// of the container's previous run, like kubectl logs --previous. On an error, it also returns the data received so far.
func (s *Source) log(ctx context.Context, p *corev1.Pod, container string, previous bool) (data []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.NodeTimeout)
	defer cancel()
	o := &corev1.PodLogOptions{Container: container, Previous: previous, TailLines: new(int64(maxLogLines))}
	stream, err := s.Kube.CoreV1().Pods(p.Namespace).GetLogs(p.Name, o).Stream(ctx)
	if err == nil {
		data, err = io.ReadAll(stream)
		_ = stream.Close() // it was only read
	}
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		err = timeoutError{s.NodeTimeout}
	}
	return data, err
}
