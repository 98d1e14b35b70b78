package kube

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strconv"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/utils/ptr"
)

// defaultBackoffLimit is the default of a Job's spec.backoffLimit.
const defaultBackoffLimit = 6

// syncJob reconciles a Job once: it creates or deletes Pods, and updates the Job's status. The Job finishes when enough
// Pods have succeeded, too many have failed, or a Pod has exceeded its activeDeadlineSeconds, which defaults to that of
// the Job. Unlike in Kubernetes, a failed Pod is replaced without a delay.
func (s *workloadSync) syncJob(job *batchv1.Job) {
	status := job.Status.DeepCopy()
	finished := slices.ContainsFunc(status.Conditions, func(c batchv1.JobCondition) bool {
		return c.Status == corev1.ConditionTrue && (c.Type == batchv1.JobComplete || c.Type == batchv1.JobFailed)
	})
	if finished {
		return
	}
	var containerRestarts int32
	overdue := false
	status.Succeeded = 0
	status.Failed = 0
	for _, pod := range s.pods {
		status.Succeeded += int32(boolToInt(pod.Status.Phase == corev1.PodSucceeded))
		status.Failed += int32(boolToInt(pod.Status.Phase == corev1.PodFailed))
		containerRestarts += restartCount(pod)
		overdue = overdue || pod.Status.Reason == reasonDeadline
	}
	parallelism := ptr.Deref(job.Spec.Parallelism, 1)
	want := min(parallelism, ptr.Deref(job.Spec.Completions, parallelism)-status.Succeeded)
	if job.Spec.Completions == nil && status.Succeeded > 0 {
		want = int32(len(s.active())) // work queue: start no more Pods after the first success
	}
	finish := func(reason string, types ...batchv1.JobConditionType) {
		want = 0
		for _, t := range types {
			status.Conditions = append(status.Conditions, batchv1.JobCondition{
				Type: t, Status: corev1.ConditionTrue, Reason: reason, LastTransitionTime: s.c.now(),
			})
		}
	}
	suspended := ptr.Deref(job.Spec.Suspend, false)
	if status.StartTime == nil && !suspended {
		status.StartTime = new(s.c.now())
	}
	switch {
	case suspended:
		want = 0
	case overdue:
		finish(reasonDeadline, batchv1.JobFailureTarget, batchv1.JobFailed)
	case containerRestarts+status.Failed > ptr.Deref(job.Spec.BackoffLimit, defaultBackoffLimit):
		finish(batchv1.JobReasonBackoffLimitExceeded, batchv1.JobFailureTarget, batchv1.JobFailed)
	case status.Succeeded >= ptr.Deref(job.Spec.Completions, 1) && len(s.active()) == 0:
		finish(batchv1.JobReasonCompletionsReached, batchv1.JobSuccessCriteriaMet, batchv1.JobComplete)
		status.CompletionTime = new(s.c.now())
	}
	s.scaleTo(s.active(), int(max(want, 0)))
	status.Active, status.Ready = int32(len(s.active())), new(int32(countReady(s.active())))
	if !reflect.DeepEqual(status, &job.Status) {
		updated := *job
		updated.Status = *status
		s.c.store(s.c.tables[KindJob], job, &updated)
	}
}

// addJobFields fills in the Job-specific fields of a new Pod: labels, deadline and restart policy. For an indexed Job,
// it also sets the completion index and the hostname.
func (s *workloadSync) addJobFields(job *batchv1.Job, pod *corev1.Pod) {
	pod.Labels["job-name"] = job.Name
	pod.Labels[batchv1.JobNameLabel] = job.Name
	pod.Spec.ActiveDeadlineSeconds = cmp.Or(pod.Spec.ActiveDeadlineSeconds, job.Spec.ActiveDeadlineSeconds)
	if pod.Spec.RestartPolicy == corev1.RestartPolicyAlways || pod.Spec.RestartPolicy == "" {
		pod.Spec.RestartPolicy = corev1.RestartPolicyNever
	}
	if ptr.Deref(job.Spec.CompletionMode, "") != batchv1.IndexedCompletion {
		return
	}
	taken := map[string]bool{}
	for _, other := range s.pods {
		if other.Status.Phase != corev1.PodFailed && other.DeletionTimestamp == nil {
			taken[other.Labels[batchv1.JobCompletionIndexAnnotation]] = true
		}
	}
	index := 0
	for taken[strconv.Itoa(index)] {
		index++
	}
	pod.Labels[batchv1.JobCompletionIndexAnnotation] = strconv.Itoa(index)
	metav1.SetMetaDataAnnotation(&pod.ObjectMeta, batchv1.JobCompletionIndexAnnotation, strconv.Itoa(index))
	pod.Spec.Hostname = fmt.Sprint(job.Name, "-", index)
}

// admitJob defaults and validates the spec of a Job.
func admitJob(p *problems, spec *batchv1.JobSpec) {
	count := func(field string, n *int32) {
		if n != nil && (*n < 0 || *n > MaxReplicas) {
			p.invalid(field, *n, "0 to %d", MaxReplicas)
		}
	}
	count("spec.parallelism", spec.Parallelism)
	count("spec.completions", spec.Completions)
	if spec.Completions == nil && spec.Parallelism == nil {
		spec.Completions = new(int32(1))
	}
	pod := spec.Template.Spec.DeepCopy()
	defaultPodSpec(pod)
	validatePodSpec(p, "spec.template.spec", pod)
	p.list = append(p.list, LifeProblems("spec.template.metadata", spec.Template.Annotations)...)
	code, _ := parseExitCode(spec.Template.Annotations[ExitCodeAnnotation])
	if code != 0 && (spec.PodFailurePolicy != nil || spec.BackoffLimitPerIndex != nil) {
		p.addf("spec.template.metadata.annotations["+ExitCodeAnnotation+"]",
			"is not modelled together with spec.podFailurePolicy or spec.backoffLimitPerIndex")
	}
}
