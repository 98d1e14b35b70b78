package runner

import (
	"encoding/json"
	"fmt"
	"strings"

	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// withAPI calls f, which changes objects, with exclusive access to the Kubernetes API. It returns f's error.
func (r *Runner) withAPI(f func(k *kube.Cluster) error) (err error) {
	r.tank.API(func(k *kube.Cluster) {
		before := k.Version()
		err = f(k)
		if x := r.subjects; x != nil {
			x.writesAPI = true
			x.changedAPI = x.changedAPI || k.Version() != before
		}
	})
	return err
}

// changeKeys sets and removes labels of the node that ref refers to. If isAnnotation is true, it changes the node's
// annotations instead.
func (r *Runner) changeKeys(ref lang.NodeRef, changes []lang.KeyChange, isAnnotation bool) error {
	n, err := r.resolver.node(ref)
	if err != nil {
		return err
	}
	set := map[string]string{}
	var remove []string
	for _, c := range changes {
		if c.Remove {
			remove = append(remove, c.Key)
		} else {
			set[c.Key] = c.Value
		}
	}
	return asInvalidStep(r.withAPI(func(k *kube.Cluster) error {
		if isAnnotation {
			return k.ChangeAnnotations(kube.KindNode, "", n.Name, set, remove)
		}
		return k.ChangeLabels(kube.KindNode, "", n.Name, set, remove)
	}))
}

// runObjectStep runs the steps that only change API objects, such as label, apply and patch.
func (r *Runner) runObjectStep(in *lang.Instance, st lang.Step, s *Step) error {
	switch t := st.(type) {
	case lang.Label:
		return r.changeKeys(t.Node, t.Changes, false)
	case lang.Annotate:
		return r.changeKeys(t.Node, t.Changes, true)
	case lang.Apply:
		return r.applyFile(in, t, s)
	case lang.Delete:
		if t.File != "" {
			return r.deleteFile(in, t.File)
		}
		k, err := kube.KindNamed(t.Object.Kind)
		if err != nil {
			return asInvalidStep(err)
		}
		o, err := r.resolver.resolveObject(t.Object)
		if err != nil {
			return err
		}
		return asRejected(r.withAPI(func(c *kube.Cluster) error { return c.Delete(k, o.Namespace, o.Name) }))
	case lang.Patch:
		k, err := kube.KindNamed(t.Object.Kind)
		if err != nil {
			return asInvalidStep(err)
		}
		o, err := r.resolver.resolveObject(t.Object)
		if err != nil {
			return err
		}
		return asRejected(r.patch(k, o.Namespace, o.Name, []byte(t.JSON)))
	case lang.NodeCordon:
		return r.setUnschedulable(t.Node, true)
	case lang.NodeUncordon:
		return r.setUnschedulable(t.Node, false)
	case lang.Restart:
		// kubectl sets this annotation to the time. The step's number is used instead, because two steps can run at the
		// same time.
		const format = `{"spec":{"template":{"metadata":{"annotations":{%q:"step %d"}}}}}`
		patch := lang.Patch{Object: t.Object, JSON: fmt.Sprintf(format, subject.RestartedAt, r.steps)}
		return r.runObjectStep(in, patch, s)
	case lang.Namespace:
		return r.ensureNamespace(t)
	}
	return nil
}

// setUnschedulable cordons or uncordons a node.
func (r *Runner) setUnschedulable(ref lang.NodeRef, isUnschedulable bool) error {
	n, err := r.resolver.node(ref)
	if err != nil {
		return asInvalidStep(err)
	}
	return asRejected(r.patch(kube.KindNode, "", n.Name, fmt.Appendf(nil, `{"spec":{"unschedulable":%t}}`, isUnschedulable)))
}

func (r *Runner) patch(kind kube.Kind, namespace, name string, patch []byte) error {
	return r.withAPI(func(k *kube.Cluster) error {
		_, err := k.Patch(kind, namespace, name, patch)
		return err
	})
}

// asRejected wraps an error of the API server in a rejectedError. It returns nil if err is nil.
func asRejected(err error) error {
	if err == nil {
		return nil
	}
	return rejectedError{err}
}

// noteIgnoredObjects lists in s.Detail the applied objects that have no effect in the test cluster. If there are any,
// it sets the step's outcome to Info.
func noteIgnoredObjects(s *Step, results []kube.Result) {
	var none []string
	for _, res := range results {
		if res.NoEffect {
			none = append(none, res.String())
		}
	}
	if len(none) > 0 {
		s.Outcome = Info
		s.Detail = strings.Join(none, ", ")
	}
}

// checkAPIResult compares the API server's response to a change (err) with the expected response (want). On a mismatch,
// it marks the step s as failed. If want is nil, the change must succeed, and any error is returned as a rejectedError.
func checkAPIResult(s *Step, want *lang.APIResult, err error) error {
	if want == nil {
		return asRejected(err)
	}
	s.Want = map[string]string{"expect": want.String()}
	s.Got.Value = "ok"
	if err != nil {
		s.Got.Value = err.Error()
	}
	if want.Fail != (err != nil) || (err != nil && !strings.Contains(err.Error(), want.Text)) {
		s.Outcome = Fail
	}
	return nil
}

// ensureNamespace creates the Namespace of a namespace step, or adds the labels if the Namespace exists.
func (r *Runner) ensureNamespace(t lang.Namespace) error {
	labels := keyValues(t.Labels)
	if _, err := r.resolver.get(kube.KindNamespace, "", t.Name); err != nil {
		return asInvalidStep(r.withAPI(func(k *kube.Cluster) error { return k.CreateNamespace(t.Name, labels) }))
	}
	patch, err := json.Marshal(map[string]any{"metadata": map[string]any{"labels": labels}})
	if err != nil {
		return err
	}
	return asInvalidStep(r.patch(kube.KindNamespace, "", t.Name, patch))
}

func keyValues(list []lang.KeyValue) map[string]string {
	out := map[string]string{}
	for _, kv := range list {
		out[kv.Key] = kv.Value
	}
	return out
}
