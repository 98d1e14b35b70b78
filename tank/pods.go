package tank

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
)

// A PodOption configures the Pod that [Tank.CreatePod] creates. It is one of [Labels], [TCP], [UDP] and [PodIP].
type PodOption interface{ set(*lang.Pod) error }

// Labels are the labels of a Pod or a node.
type Labels map[string]string

func (l Labels) sorted() (list []lang.KeyValue) {
	for _, key := range slices.Sorted(maps.Keys(l)) {
		list = append(list, lang.KeyValue{Key: key, Value: l[key]})
	}
	return list
}

func (l Labels) set(p *lang.Pod) error {
	p.Labels = append(p.Labels, l.sorted()...)
	return nil
}

// TCP is a [PodOption] that makes the Pod listen on a TCP port.
type TCP uint16

func (port TCP) set(p *lang.Pod) error {
	p.Serve = append(p.Serve, lang.PortProto{Port: uint16(port), Proto: lang.ProtoTCP})
	return nil
}

// UDP is a [PodOption] that makes the Pod listen on a UDP port.
type UDP uint16

func (port UDP) set(p *lang.Pod) error {
	p.Serve = append(p.Serve, lang.PortProto{Port: uint16(port), Proto: lang.ProtoUDP})
	return nil
}

// PodIP is a [PodOption] that sets the Pod's IP address. The address must be in the Pod CIDR of the Pod's node.
type PodIP string

func (text PodIP) set(p *lang.Pod) error {
	ip, err := netip.ParseAddr(string(text))
	p.IPs = append(p.IPs, ip)
	return err
}

// CreatePod creates and starts a Pod on a node. Write the Pod as NAMESPACE/NAME. Unless the options name ports, the Pod
// listens on TCP and UDP port 8080.
//
//	k.CreatePod("default/db", "n1", tank.Labels{"app": "db"}, tank.TCP(5432))
func (k *Tank) CreatePod(pod, node string, options ...PodOption) *Tank {
	k.t.Helper()
	namespace, name, named := strings.Cut(pod, "/")
	if !named {
		k.t.Fatalf("creating a Pod: found %q, allowed: NAMESPACE/NAME", pod)
	}
	step := lang.Pod{Namespace: namespace, Name: name, Node: lang.NodeRef{Name: node}}
	for _, o := range options {
		if err := o.set(&step); err != nil {
			k.t.Fatalf("creating Pod %s: %v", pod, err)
		}
	}
	return k.Do(step.String())
}

// DeletePod stops a Pod and deletes it, without a grace period.
func (k *Tank) DeletePod(pod string) *Tank {
	k.t.Helper()
	return k.Do("pod-delete " + pod)
}

// TerminatePod begins the grace period of a Pod, which lasts until [Tank.DeletePod]. Meanwhile the Pod still answers,
// and its Services list it as a terminating endpoint.
func (k *Tank) TerminatePod(pod string) *Tank {
	k.t.Helper()
	return k.Do("pod-terminate " + pod)
}

// StopPod removes the sandbox of a Pod with CNI DEL, and keeps the Pod object.
func (k *Tank) StopPod(pod string) *Tank {
	k.t.Helper()
	return k.Do("pod-stop " + pod)
}

// StartPod gives a stopped Pod a new sandbox with CNI ADD. The Pod usually gets another address.
func (k *Tank) StartPod(pod string) *Tank {
	k.t.Helper()
	return k.Do("pod-start " + pod)
}

// SetPodReady sets the result of a Pod's readiness probe.
func (k *Tank) SetPodReady(pod string, ready bool) *Tank {
	k.t.Helper()
	return k.Do(fmt.Sprint("pod-ready ", pod, " ", ready))
}

// LabelPod adds labels to a Pod, or changes their values.
func (k *Tank) LabelPod(pod string, labels Labels) *Tank {
	k.t.Helper()
	return k.Patch("pod", pod, metadataPatch("labels", labels, nil))
}

// UnlabelPod removes labels from a Pod.
func (k *Tank) UnlabelPod(pod string, keys ...string) *Tank {
	k.t.Helper()
	return k.Patch("pod", pod, metadataPatch("labels", nil, keys))
}

// metadataPatch returns a JSON merge patch for an object's labels or annotations. field is "labels" or "annotations".
// The patch adds or overwrites newEntries, and deletes removedKeys.
func metadataPatch(field string, newEntries map[string]string, removedKeys []string) string {
	values := map[string]*string{}
	for key, value := range newEntries {
		values[key] = &value
	}
	for _, key := range removedKeys {
		values[key] = nil
	}
	data, _ := json.Marshal(values) // a map of strings always has a JSON form
	return fmt.Sprintf(`{"metadata":{%q:%s}}`, field, data)
}

// Restart replaces the Pods of a workload, as kubectl rollout restart does.
//
//	k.Restart("deployment", "default/web")
func (k *Tank) Restart(kind, name string) *Tank {
	k.t.Helper()
	k.lock.Lock()
	stamp := int64(len(k.file.Lines))
	k.lock.Unlock()
	if k.remote != nil {
		stamp = time.Now().UnixNano()
	}
	const patch = `{"spec":{"template":{"metadata":{"annotations":{%q:"%d"}}}}}`
	return k.Patch(kind, name, fmt.Sprintf(patch, subject.RestartedAt, stamp))
}
