//go:build !js

package kube

import (
	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	autoscalingv1 "k8s.io/api/autoscaling/v1"
	autoscalingv2 "k8s.io/api/autoscaling/v2"
	batchv1 "k8s.io/api/batch/v1"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	nodev1 "k8s.io/api/node/v1"
	policyv1 "k8s.io/api/policy/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	schedulingv1 "k8s.io/api/scheduling/v1"
	storagev1 "k8s.io/api/storage/v1"
)

// storedOnlyTypes holds constructors for the kinds that are stored but have no effect in the simulation. Their Go types
// are needed to detect misspelled fields in manifests.
var storedOnlyTypes = map[Kind]func() object{
	"CronJob":                      func() object { return &batchv1.CronJob{} },
	"ConfigMap":                    func() object { return &corev1.ConfigMap{} },
	"Secret":                       func() object { return &corev1.Secret{} },
	"ServiceAccount":               func() object { return &corev1.ServiceAccount{} },
	"ReplicationController":        func() object { return &corev1.ReplicationController{} },
	"LimitRange":                   func() object { return &corev1.LimitRange{} },
	"ResourceQuota":                func() object { return &corev1.ResourceQuota{} },
	"PersistentVolumeClaim":        func() object { return &corev1.PersistentVolumeClaim{} },
	"PersistentVolume":             func() object { return &corev1.PersistentVolume{} },
	"StorageClass":                 func() object { return &storagev1.StorageClass{} },
	"PriorityClass":                func() object { return &schedulingv1.PriorityClass{} },
	"RuntimeClass":                 func() object { return &nodev1.RuntimeClass{} },
	"Lease":                        func() object { return &coordinationv1.Lease{} },
	"Ingress":                      func() object { return &networkingv1.Ingress{} },
	"IngressClass":                 func() object { return &networkingv1.IngressClass{} },
	"HorizontalPodAutoscaler":      func() object { return &autoscalingv2.HorizontalPodAutoscaler{} },
	"PodDisruptionBudget":          func() object { return &policyv1.PodDisruptionBudget{} },
	"Role":                         func() object { return &rbacv1.Role{} },
	"RoleBinding":                  func() object { return &rbacv1.RoleBinding{} },
	"ClusterRole":                  func() object { return &rbacv1.ClusterRole{} },
	"ClusterRoleBinding":           func() object { return &rbacv1.ClusterRoleBinding{} },
	"MutatingWebhookConfiguration": func() object { return &admissionregistrationv1.MutatingWebhookConfiguration{} },
	"ValidatingAdmissionPolicy":    func() object { return &admissionregistrationv1.ValidatingAdmissionPolicy{} },
	"ValidatingAdmissionPolicyBinding": func() object {
		return &admissionregistrationv1.ValidatingAdmissionPolicyBinding{}
	},

	"ValidatingWebhookConfiguration": func() object {
		return &admissionregistrationv1.ValidatingWebhookConfiguration{}
	},
}

// storedOnlyType returns a constructor for objects of a kind that is stored but has no effect in the simulation. It
// returns nil if the kind's Go type is unknown.
func storedOnlyType(k Kind, version string) func() object {
	if k == "HorizontalPodAutoscaler" && version == "v1" {
		return func() object { return &autoscalingv1.HorizontalPodAutoscaler{} }
	}
	return storedOnlyTypes[k]
}
