package lang

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
)

// Apply is the step that creates or updates the Kubernetes objects in a manifest, like kubectl apply.
type Apply struct {
	File string
	// Expect is the expected response of the API server. If it is nil, the server must accept all objects.
	Expect *APIResult
}

func (s Apply) String() string { return text(s) }

func (s Apply) syntax(x *syntax) Step {
	x.command("apply",
		"creates or updates the objects in FILE, or in a directory; expect error requires that one is rejected")
	x.arg(file(&s.File))
	expectResult(x, &s.Expect, "ok|error[=TEXT]", parseAPIResult)
	return s
}

// Delete is the step that deletes one Kubernetes object. If File is set, it deletes every object in that manifest
// instead.
type Delete struct {
	File   string
	Object ObjectRef
}

func (s Delete) String() string { return text(s) }

func (s Delete) syntax(x *syntax) Step {
	x.command("delete", "deletes one object, or every object of FILE")
	if x.isSecondForm(func() bool { return len(x.in.words) == 2 }, s.File != "") {
		x.arg(file(&s.File))
		return s
	}
	x.arg(object(&s.Object)...)
	return s
}

// Patch is the step that applies a JSON merge patch to a Kubernetes object.
type Patch struct {
	Object ObjectRef
	// JSON is a merge patch (RFC 7396).
	JSON string
}

func (s Patch) String() string { return text(s) }

func (s Patch) syntax(x *syntax) Step {
	x.command("patch", "applies a JSON merge patch; status goes to the subresource")
	x.arg(object(&s.Object)...)
	x.rest("JSON", &s.JSON, func(w string) error {
		var object map[string]any
		if err := json.Unmarshal([]byte(w), &object); err != nil {
			return fmt.Errorf("the patch is not a JSON object: %w", err)
		}
		return nil
	})
	return s
}

// Restart is the step that replaces the Pods of a workload, like kubectl rollout restart.
type Restart struct{ Object ObjectRef }

// restartableKinds are the kinds whose controllers replace their Pods when the Pod template changes.
var restartableKinds = []string{"daemonset", "deployment", "statefulset"}

func (s Restart) String() string { return text(s) }

func (s Restart) syntax(x *syntax) Step {
	x.command("restart", "replaces the Pods of a Deployment, StatefulSet or DaemonSet, as kubectl rollout restart does")
	parse := func(w string) (string, error) {
		kind, name, hasSlash := strings.Cut(w, "/")
		if _, err := parseKind(kind, restartableKinds); hasSlash && err == nil {
			return "", fmt.Errorf("found %q, allowed: two words; did you mean %q?", w, "restart "+kind+" "+name)
		}
		return parseKind(w, restartableKinds)
	}
	x.arg(field("KIND", "", &s.Object.Kind, parse, identity), objectName(&s.Object))
	return s
}

// Namespace is the step that creates a Namespace, or adds labels to an existing one.
type Namespace struct {
	Name   string
	Labels []KeyValue
}

func (s Namespace) String() string { return text(s) }

func (s Namespace) syntax(x *syntax) Step {
	x.command("namespace", "creates a Namespace, or adds labels to an existing one")
	x.arg(word("NAME", "", &s.Name, checkName))
	x.options(labels(&s.Labels))
	return s
}

// Pod is the step that creates a Kubernetes Pod and, by default, starts it.
type Pod struct {
	Namespace, Name string
	Node            NodeRef
	Labels          []KeyValue
	// Serve lists the ports that the Pod listens on. The default is 8080/tcp and 8080/udp.
	Serve []PortProto
	// NotReady stands for ready=false.
	NotReady bool
	// IPs are the Pod's addresses. By default, it gets the next free addresses of its node.
	IPs         []netip.Addr
	HostNetwork bool
	// NoAdd stands for add=no: the object is created, but the Pod is not started.
	NoAdd bool
}

func (s Pod) String() string { return text(s) }

func (s Pod) syntax(x *syntax) Step {
	x.command("pod", "creates a Pod with these labels and starts it; add=no only creates the object")
	x.arg(namespaced("NS/NAME", &s.Namespace, &s.Name))
	x.options(
		required(node("node", &s.Node)),
		labels(&s.Labels),
		servedPorts("serve", &s.Serve),
		boolChoice("ready", &s.NotReady, false, "true", "false"),
		ips("ip", &s.IPs),
		boolChoice("hostNetwork", &s.HostNetwork, true, "true", "false"),
		boolChoice("add", &s.NoAdd, false, "yes", "no"),
	)
	return s
}

// PodStart is the step that starts an existing Pod. It runs CNI ADD in a new sandbox.
type PodStart struct{ Pod PodRef }

func (s PodStart) String() string { return text(s) }

func (s PodStart) syntax(x *syntax) Step {
	x.command("pod-start", "runs CNI ADD for the Pod, in a new sandbox")
	x.arg(pod(&s.Pod))
	return s
}

// PodStop is the step that stops a Pod. It runs CNI DEL, and keeps the Pod object.
type PodStop struct{ Pod PodRef }

func (s PodStop) String() string { return text(s) }

func (s PodStop) syntax(x *syntax) Step {
	x.command("pod-stop", "runs CNI DEL, and keeps the object")
	x.arg(pod(&s.Pod))
	return s
}

// PodDelete is the step that stops a Pod and deletes the Pod object.
type PodDelete struct{ Pod PodRef }

func (s PodDelete) String() string { return text(s) }

func (s PodDelete) syntax(x *syntax) Step {
	x.command("pod-delete", "runs CNI DEL, and deletes the object")
	x.arg(pod(&s.Pod))
	return s
}

// PodReady is the step that sets the readiness of a Pod.
type PodReady struct {
	Pod   PodRef
	Ready bool
}

func (s PodReady) String() string { return text(s) }

func (s PodReady) syntax(x *syntax) Step {
	x.command("pod-ready", "sets the result of the Pod's readiness probe")
	x.arg(pod(&s.Pod), boolChoice("", &s.Ready, true, "true", "false"))
	return s
}

// PodTerminate is the step that marks a Pod as terminating.
type PodTerminate struct {
	Pod PodRef
	// NotServing stands for serving=false: the Pod does not serve any more while it terminates.
	NotServing bool
}

func (s PodTerminate) String() string { return text(s) }

func (s PodTerminate) syntax(x *syntax) Step {
	x.command("pod-terminate", "marks the Pod as terminating; with serving=false it also stops serving")
	x.arg(pod(&s.Pod))
	x.options(boolChoice("serving", &s.NotServing, false, "true", "false"))
	return s
}

// CNI is the step that makes one direct call to the CNI plugin of a node.
type CNI struct {
	// Op is add, del, check, gc or status.
	Op string
	// ID is the container id of add, del and check.
	ID  string
	Pod PodRef
	// Keep are the ids of the containers that gc must not remove; "-" stands for all that the kubelet has started.
	Keep []string
	Node NodeRef
	// IfName is the name of the interface; empty stands for eth0.
	IfName string
	// Conf names the file with the network configuration. By default, the node's configuration is used.
	Conf string
	// Settings is the content of the file Conf. The runner sets it, and String does not print it.
	Settings string
	Expect   *CNIResult
}

func (s CNI) String() string { return text(s) }

func (s CNI) syntax(x *syntax) Step {
	x.command("cni", "makes one raw CNI call for the container ID")
	x.verb(&s.Op, "add|del|check", "gc", "status")
	options := []part{required(node("node", &s.Node))}
	conf := word("conf", "FILE", &s.Conf, notEmpty).withCheck(func(c *nameVisitor) { c.file(s.Conf) })
	switch s.Op {
	case "add", "del", "check":
		x.arg(word("ID", "", &s.ID, checkContainer), pod(&s.Pod))
		options = append(options, word("ifname", "eth0", &s.IfName, checkIfName), conf)
	case "gc":
		x.arg(containerIDs(&s.Keep))
		options = append(options, conf)
	case "":
		return s
	}
	x.options(options...)
	expectResult(x, &s.Expect, "ok|error[=CODE]", parseCNIResult)
	return s
}

// containerIDs describes how a comma-separated list of container IDs is parsed into *v and printed. The empty list is
// written as "none".
func containerIDs(v *[]string) part {
	return part{
		name: "ID,…|none",
		read: func(_, w string) (err error) {
			if w != "none" {
				*v, err = splitList(w, func(id string) (string, error) { return id, checkContainer(id) })
			}
			return err
		},
		text: func() string {
			if len(*v) == 0 {
				return "none"
			}
			return strings.Join(*v, ",")
		},
	}
}

// checkContainer returns an error unless s is a valid container ID or "-". The "-" stands for the container in which
// the Pod runs.
func checkContainer(s string) error {
	if s == "-" {
		return nil
	}
	return checkContainerID(s)
}

// checkContainerID returns an error unless s is a container ID as the CNI specification defines it. Such an ID consists
// of letters, digits, "_", "." and "-", and begins with a letter or digit. IDs longer than 128 bytes and the keyword
// "none" are rejected too.
func checkContainerID(s string) error {
	ok := s != "" && s != "none" && len(s) <= 128
	for i, r := range s {
		alnum := (r >= '0' && r <= '9') || (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z')
		ok = ok && (alnum || (i > 0 && strings.ContainsRune("_.-", r)))
	}
	if !ok {
		return fmt.Errorf("found %q, allowed: a container id of letters, digits, _, . and -%s", s, variableHint(s))
	}
	return nil
}

// checkIfName accepts the names that Linux allows for network devices.
func checkIfName(s string) error {
	if s == "" || len(s) > 15 || s == "." || s == ".." || strings.ContainsAny(s, "/: \t") {
		return fmt.Errorf("found %q, allowed: the name of a device, at most 15 bytes without / : and blanks", s)
	}
	return nil
}

// Endpoints is the step that creates Count responding endpoints for a Service that has no selector.
type Endpoints struct {
	Namespace, Service string
	Count              int
	// Nodes lists the nodes over which the endpoints are spread, round-robin. The default is all nodes.
	Nodes []NodeRef
}

// maxEndpoints is the maximum number of endpoints that an endpoints step can create.
const maxEndpoints = 10_000

func (s Endpoints) String() string { return text(s) }

func (s Endpoints) syntax(x *syntax) Step {
	x.command("endpoints", "creates COUNT responding endpoints for a Service without a selector")
	x.arg(namespaced("NS/SVC", &s.Namespace, &s.Service), number("COUNT", &s.Count, 0, maxEndpoints))
	x.options(nodes("node", "N,…", ",", &s.Nodes))
	return s
}
