package kube

import (
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/utils/ptr"
)

// syncDeployment scales a Deployment, and replaces outdated Pods according to its strategy. Recreate deletes all
// outdated Pods first. RollingUpdate stays within maxSurge and maxUnavailable. A paused Deployment is only scaled.
func (s *workloadSync) syncDeployment(d *appsv1.Deployment) {
	want := len(s.names)
	if d.Spec.Paused {
		s.syncPausedDeployment(d)
		return
	}
	s.c.index.rolloutTemplates[d.UID] = s.template
	fresh, old := s.splitByTemplate()
	if d.Spec.Strategy.Type == appsv1.RecreateDeploymentStrategyType {
		for _, pod := range old {
			s.delete(pod)
		}
		if !slices.ContainsFunc(s.pods, func(p *corev1.Pod) bool { return !s.isUpToDate(p) && !hasFinished(p) }) {
			s.scaleTo(fresh, want)
		}
		return
	}
	surge, unavailable := rollingUpdateLimits(d.Spec.Strategy.RollingUpdate, want)
	switch room := want + surge - len(fresh) - len(old); {
	case len(fresh) > want:
		s.scaleTo(fresh, want)
	case len(fresh) < want && room > 0:
		s.createNumbered(min(want-len(fresh), room))
	}
	fresh, old = s.splitByTemplate()
	ready := s.countAvailable(fresh)
	spare := len(fresh) + len(old) - (want - unavailable) - (len(fresh) - ready)
	// Delete unavailable old Pods first, because they serve no traffic.
	for _, pod := range old {
		if spare > 0 && !s.isAvailable(pod) {
			s.delete(pod)
			spare--
		}
	}
	_, old = s.splitByTemplate()
	spare = min(spare, ready+s.countAvailable(old)-(want-unavailable))
	for i := len(old) - 1; i >= 0 && spare > 0; i-- {
		s.delete(old[i])
		spare--
	}
}

// syncPausedDeployment scales a paused Deployment without replacing Pods. A Deployment that was created paused gets no
// Pods.
func (s *workloadSync) syncPausedDeployment(d *appsv1.Deployment) {
	template := s.c.index.rolloutTemplates[d.UID]
	if template == nil {
		return
	}
	s.withTemplate(template, func() {
		want := len(s.names)
		// A rollout that was paused halfway keeps its surge.
		if fresh, old := s.splitByTemplate(); len(fresh) > 0 && len(old) > 0 && d.Spec.Strategy.RollingUpdate != nil {
			surge, _ := rollingUpdateLimits(d.Spec.Strategy.RollingUpdate, want)
			want = min(max(want, len(fresh)+len(old)), want+surge)
		}
		s.scaleTo(s.active(), want)
	})
}

func (s *workloadSync) countAvailable(pods []*corev1.Pod) (n int) {
	for _, pod := range pods {
		n += boolToInt(s.isAvailable(pod))
	}
	return n
}

// splitByTemplate divides the workload's Pods into those that were created from the current template, and those that
// were created from a different template. It omits terminating and finished Pods.
func (s *workloadSync) splitByTemplate() (upToDate, outdated []*corev1.Pod) {
	for _, pod := range s.active() {
		if s.isUpToDate(pod) {
			upToDate = append(upToDate, pod)
		} else {
			outdated = append(outdated, pod)
		}
	}
	return upToDate, outdated
}

func countReady(pods []*corev1.Pod) (n int) {
	for _, pod := range pods {
		n += boolToInt(isReady(pod))
	}
	return n
}

// rollingUpdateLimits converts maxSurge and maxUnavailable to numbers of Pods, given the desired number of replicas. A
// percentage is rounded up for maxSurge, and down for maxUnavailable. If both results would be 0, one unavailable Pod
// is allowed so that the rollout can progress.
func rollingUpdateLimits(r *appsv1.RollingUpdateDeployment, replicas int) (surge, unavailable int) {
	// They cannot fail: the fields were defaulted and validated.
	surge, _ = intstr.GetScaledValueFromIntOrPercent(r.MaxSurge, replicas, true)
	unavailable, _ = intstr.GetScaledValueFromIntOrPercent(r.MaxUnavailable, replicas, false)
	if surge == 0 && unavailable == 0 {
		unavailable = 1
	}
	return surge, min(unavailable, replicas)
}

// firstOrdinal returns the number of a StatefulSet's first Pod.
func firstOrdinal(set *appsv1.StatefulSet) int {
	if set.Spec.Ordinals == nil {
		return 0
	}
	return int(set.Spec.Ordinals.Start)
}

// syncStatefulSet creates the missing Pods of a StatefulSet, and deletes Pods whose ordinals are out of range. Unless
// the update strategy is OnDelete, it then replaces outdated Pods, from the highest ordinal down.
//
// With the OrderedReady policy, each step waits until the Pods of the earlier steps are available or gone. However,
// Pods that have no startup delay and no minReadySeconds are created together.
func (s *workloadSync) syncStatefulSet(set *appsv1.StatefulSet) {
	ordered := set.Spec.PodManagementPolicy != appsv1.ParallelPodManagement
	start := firstOrdinal(set)
	partition := 0
	if r := set.Spec.UpdateStrategy.RollingUpdate; r != nil {
		partition = int(ptr.Deref(r.Partition, 0))
	}
	if _, old := s.splitByTemplate(); s.c.index.rolloutTemplates[set.UID] == nil || (partition == 0 && len(old) == 0) {
		s.c.index.rolloutTemplates[set.UID] = s.template
	}
	life := LifeOf(&corev1.Pod{ObjectMeta: s.template.ObjectMeta, Spec: s.template.Spec})
	slow := life.ReadyAfter+s.minReady > 0
	waiting := false
	byName := s.byName()
	for i, name := range s.names {
		pod := byName[name]
		delete(byName, name)
		if pod != nil && hasFinished(pod) {
			s.delete(pod)
			pod = nil
		}
		switch {
		case pod == nil && i < partition:
			s.withTemplate(s.c.index.rolloutTemplates[set.UID], func() { s.create(name, start+i, "") })
		case pod == nil:
			s.create(name, start+i, "")
		}
		// Pods that will be ready at once are created together, so that their nodes do not depend on the seed.
		pending := pod == nil || (pod.DeletionTimestamp == nil && pod.Status.Phase == corev1.PodPending)
		if ordered && !s.isAvailable(pod) && (slow || !pending) {
			return
		}
		waiting = waiting || !s.isAvailable(pod)
	}
	for _, pod := range slices.Backward(slices.Clone(s.pods)) {
		if byName[pod.Name] == nil {
			continue
		}
		if pod.DeletionTimestamp == nil {
			s.delete(pod)
		}
		if ordered && slices.ContainsFunc(s.pods, func(p *corev1.Pod) bool { return p.Name == pod.Name }) {
			return
		}
	}
	if (ordered && waiting) || set.Spec.UpdateStrategy.Type == appsv1.OnDeleteStatefulSetStrategyType {
		return
	}
	s.rollStatefulSet(set, partition, ordered)
}

// rollStatefulSet replaces outdated Pods of a StatefulSet, from the highest ordinal down to the given partition. It
// stops once it has replaced, or found unavailable, a total of maxUnavailable Pods. The limit is 1 if maxUnavailable is
// unset, or if orderedReady is true.
func (s *workloadSync) rollStatefulSet(set *appsv1.StatefulSet, partition int, orderedReady bool) {
	start := firstOrdinal(set)
	limit := 1
	if maxUnavailable := set.Spec.UpdateStrategy.RollingUpdate.MaxUnavailable; maxUnavailable != nil && !orderedReady {
		limit, _ = intstr.GetScaledValueFromIntOrPercent(maxUnavailable, len(s.names), false) // it was validated
	}
	byName := s.byName()
	for i, left := len(s.names)-1, max(limit, 1); i >= partition && left > 0; i-- {
		switch pod := byName[s.names[i]]; {
		case pod != nil && pod.DeletionTimestamp == nil && !s.isUpToDate(pod):
			s.delete(pod)
			s.create(s.names[i], start+i, "")
			left--
		case !s.isAvailable(pod):
			left--
		}
	}
}

// syncDaemonSet creates the missing Pods of a DaemonSet, and deletes its Pods on nodes that are no longer eligible.
// Unless the update strategy is OnDelete, it then replaces outdated Pods. An available Pod is replaced only while fewer
// than maxUnavailable nodes lack an available Pod.
func (s *workloadSync) syncDaemonSet(set *appsv1.DaemonSet) {
	s.syncDaemonPods()
	if set.Spec.UpdateStrategy.Type == appsv1.OnDeleteDaemonSetStrategyType {
		return
	}
	// It cannot fail: the field was defaulted and validated.
	limit, _ := intstr.GetScaledValueFromIntOrPercent(set.Spec.UpdateStrategy.RollingUpdate.MaxUnavailable,
		len(s.names),
		true)
	byName := s.byName()
	unavailable := 0
	for _, name := range s.names {
		unavailable += boolToInt(!s.isAvailable(byName[name]))
	}
	for i, name := range s.names {
		pod := byName[name]
		if pod == nil || pod.DeletionTimestamp != nil || s.isUpToDate(pod) {
			continue
		}
		if s.isAvailable(pod) {
			if unavailable >= max(limit, 1) {
				continue
			}
			unavailable++
		}
		s.delete(pod)
		s.create(name, i, s.nodes[i])
	}
}

// syncDaemonPods makes a DaemonSet's Pods match the desired Pod names in s.names. It creates each missing Pod on its
// node. It deletes the Pods with other names, unless they are already terminating or finished.
func (s *workloadSync) syncDaemonPods() {
	byName := s.byName()
	wanted := make(map[string]bool, len(s.names))
	for _, name := range s.names {
		wanted[name] = true
	}
	for _, pod := range s.active() {
		if !wanted[pod.Name] {
			s.delete(pod)
		}
	}
	for i, name := range s.names {
		if byName[name] == nil {
			s.create(name, i, s.nodes[i])
		}
	}
}

func (s *workloadSync) byName() map[string]*corev1.Pod {
	out := make(map[string]*corev1.Pod, len(s.pods))
	for _, pod := range s.pods {
		out[pod.Name] = pod
	}
	return out
}

// admitDeploymentStrategy defaults and validates spec.strategy of a Deployment.
func admitDeploymentStrategy(p *problems, s *appsv1.DeploymentStrategy) {
	if s.Type == "" {
		s.Type = appsv1.RollingUpdateDeploymentStrategyType
	}
	oneOf(p, "spec.strategy.type", s.Type, appsv1.RollingUpdateDeploymentStrategyType,
		appsv1.RecreateDeploymentStrategyType)
	if s.Type != appsv1.RollingUpdateDeploymentStrategyType {
		if s.RollingUpdate != nil {
			p.addf("spec.strategy.rollingUpdate", "may only be set for type RollingUpdate; found %s", s.Type)
		}
		return
	}
	if s.RollingUpdate == nil {
		s.RollingUpdate = &appsv1.RollingUpdateDeployment{}
	}
	r := s.RollingUpdate
	quarter := intstr.FromString("25%")
	r.MaxSurge, r.MaxUnavailable = new(ptr.Deref(r.MaxSurge, quarter)), new(ptr.Deref(r.MaxUnavailable, quarter))
	validateIntOrPercent(p, "spec.strategy.rollingUpdate.maxSurge", r.MaxSurge, false)
	validateIntOrPercent(p, "spec.strategy.rollingUpdate.maxUnavailable", r.MaxUnavailable, true)
	if isZero(r.MaxSurge) && isZero(r.MaxUnavailable) {
		p.addf("spec.strategy.rollingUpdate.maxUnavailable", "may not be 0 when maxSurge is 0")
	}
}

// admitStatefulSetStrategy defaults and validates the podManagementPolicy, ordinals and updateStrategy of a
// StatefulSet.
func admitStatefulSetStrategy(p *problems, s *appsv1.StatefulSetSpec) {
	if s.PodManagementPolicy == "" {
		s.PodManagementPolicy = appsv1.OrderedReadyPodManagement
	}
	oneOf(p, "spec.podManagementPolicy", s.PodManagementPolicy, appsv1.OrderedReadyPodManagement,
		appsv1.ParallelPodManagement)
	if s.Ordinals != nil && s.Ordinals.Start < 0 {
		p.invalid("spec.ordinals.start", s.Ordinals.Start, "0 and more")
	}
	u := &s.UpdateStrategy
	if u.Type == "" {
		u.Type = appsv1.RollingUpdateStatefulSetStrategyType
	}
	oneOf(p, "spec.updateStrategy.type", u.Type, appsv1.RollingUpdateStatefulSetStrategyType,
		appsv1.OnDeleteStatefulSetStrategyType)
	if u.Type != appsv1.RollingUpdateStatefulSetStrategyType {
		if u.RollingUpdate != nil {
			p.addf("spec.updateStrategy.rollingUpdate", "may only be set for type RollingUpdate; found %s", u.Type)
		}
		return
	}
	if u.RollingUpdate == nil {
		u.RollingUpdate = &appsv1.RollingUpdateStatefulSetStrategy{}
	}
	if maxUnavailable := u.RollingUpdate.MaxUnavailable; maxUnavailable != nil {
		validateIntOrPercent(p, "spec.updateStrategy.rollingUpdate.maxUnavailable", maxUnavailable, true)
	}
	u.RollingUpdate.Partition = new(ptr.Deref(u.RollingUpdate.Partition, 0))
	if n := *u.RollingUpdate.Partition; n < 0 {
		p.invalid("spec.updateStrategy.rollingUpdate.partition", n, "0 and more")
	}
}

// admitDaemonSetStrategy defaults and validates spec.updateStrategy of a DaemonSet.
func admitDaemonSetStrategy(p *problems, u *appsv1.DaemonSetUpdateStrategy) {
	if u.Type == "" {
		u.Type = appsv1.RollingUpdateDaemonSetStrategyType
	}
	oneOf(p, "spec.updateStrategy.type", u.Type, appsv1.RollingUpdateDaemonSetStrategyType,
		appsv1.OnDeleteDaemonSetStrategyType)
	if u.Type != appsv1.RollingUpdateDaemonSetStrategyType {
		return
	}
	if u.RollingUpdate == nil {
		u.RollingUpdate = &appsv1.RollingUpdateDaemonSet{}
	}
	r := u.RollingUpdate
	r.MaxUnavailable, r.MaxSurge = new(ptr.Deref(r.MaxUnavailable, intstr.FromInt32(1))),
		new(ptr.Deref(r.MaxSurge, intstr.FromInt32(0)))
	validateIntOrPercent(p, "spec.updateStrategy.rollingUpdate.maxUnavailable", r.MaxUnavailable, true)
	validateIntOrPercent(p, "spec.updateStrategy.rollingUpdate.maxSurge", r.MaxSurge, true)
	if isZero(r.MaxSurge) && isZero(r.MaxUnavailable) {
		p.addf("spec.updateStrategy.rollingUpdate.maxUnavailable", "may not be 0 when maxSurge is 0")
	}
}

// rejectDaemonSetSurge adds a problem if an update changes the template of a DaemonSet whose maxSurge is not 0, because
// such a rollout is not modelled.
func rejectDaemonSetSurge(p *problems, old, set *appsv1.DaemonSet) {
	if u := set.Spec.UpdateStrategy; u.Type == appsv1.RollingUpdateDaemonSetStrategyType &&
		!isZero(u.RollingUpdate.MaxSurge) && templateHash(&old.Spec.Template) != templateHash(&set.Spec.Template) {
		p.addf("spec.updateStrategy.rollingUpdate.maxSurge",
			"is not modelled: found %s, allowed with a new template: 0",
			u.RollingUpdate.MaxSurge)
	}
}

// validateIntOrPercent checks that v is a non-negative number or a percentage. If max100Percent is set, a percentage
// must not exceed 100%.
func validateIntOrPercent(p *problems, field string, v *intstr.IntOrString, max100Percent bool) {
	switch {
	case v.Type == intstr.Int && v.IntVal < 0:
		p.invalid(field, v.IntVal, "0 and more, or a share as 25%%")
	case v.Type == intstr.String && len(validation.IsValidPercent(v.StrVal)) > 0:
		p.invalid(field, v.StrVal, "0 and more, or a share as 25%%")
	case v.Type == intstr.String && max100Percent && len(v.StrVal) > 3 && v.StrVal != "100%":
		p.invalid(field, v.StrVal, "at most 100%%")
	}
}

func isZero(v *intstr.IntOrString) bool {
	return (v.Type == intstr.Int && v.IntVal == 0) || (v.Type == intstr.String && strings.Trim(v.StrVal, "0") == "%")
}
