package addons

import (
	"context"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/wait"
)

const policyName = "towtank-pass-over-webhooks"

// disableWebhooksCEL is a CEL expression that disables each webhook backed by a Service. It adds the same always-false
// match condition as adjustWebhooks.
const disableWebhooksCEL = `object.webhooks.transformList(i, w,
	has(w.clientConfig.service) && !w.?matchConditions.orValue([]).exists(c, c.name == "` + bypassMarker + `"),
	has(w.matchConditions) && size(w.matchConditions) > 0
		? JSONPatch{op: "add", path: "/webhooks/" + string(i) + "/matchConditions/-", value: ` + falseConditionCEL + `}
		: JSONPatch{op: "add", path: "/webhooks/" + string(i) + "/matchConditions", value: [` + falseConditionCEL + `]})`

// notFromControllerCEL is a CEL expression that is true for a request whose object has webhooks, unless this package
// sent the request. It limits the MutatingAdmissionPolicy that disables webhooks to the writes of other clients.
// Otherwise, this package could never enable a webhook again.
const notFromControllerCEL = `has(object.webhooks) && request.?options.?fieldManager.orValue("") != "` +
	fieldManager + `"`

const falseConditionCEL = `{"name": "` + bypassMarker + `", "expression": "false"}`

// createPolicy creates a MutatingAdmissionPolicy that makes the API server disable each webhook behind a Service before
// storing it. This package's controller disables such webhooks too, but too late for a request that directly follows
// the creation of a webhook. createPolicy does nothing if the API server does not serve such policies.
func (a *Addons) createPolicy(ctx context.Context) error {
	for _, version := range []string{"v1", "v1beta1"} {
		served := schema.GroupVersion{Group: admission.Group, Version: version}
		policies := served.WithResource("mutatingadmissionpolicies")
		bindings := served.WithResource("mutatingadmissionpolicybindings")
		err := a.create(ctx, policies, newObject(policies, "MutatingAdmissionPolicy", policyName, fields{"spec": fields{
			"failurePolicy": "Ignore", "reinvocationPolicy": "Never",
			"matchConstraints": fields{"resourceRules": []any{fields{
				"apiGroups": []any{admission.Group}, "apiVersions": []any{"v1"},
				"operations": []any{"CREATE", "UPDATE"}, "resources": []any{validating.Resource, mutating.Resource},
			}}},
			"matchConditions": []any{fields{"name": "not-from-the-controller", "expression": notFromControllerCEL}},
			"mutations": []any{
				fields{"patchType": "JSONPatch", "jsonPatch": fields{"expression": disableWebhooksCEL}},
			},
		}}))
		if apierrors.IsNotFound(err) {
			continue
		} else if err != nil {
			return err
		}
		a.policy = &objectRef{policies, policyName}
		a.created = append(a.created, objectRef{bindings, policyName}, *a.policy)
		return a.create(ctx, bindings, newObject(bindings, "MutatingAdmissionPolicyBinding", policyName,
			fields{"spec": fields{"policyName": policyName}}))
	}
	return nil
}

// Ready waits until the API server applies the MutatingAdmissionPolicy that disables webhooks, which usually takes up
// to a second. After 20 seconds, Ready gives up with a warning and returns nil. It returns at once if Start has created
// no policy.
func (a *Addons) Ready(ctx context.Context) error {
	if a.policy == nil {
		return nil
	}
	sample := newObject(validating, "ValidatingWebhookConfiguration", policyName, fields{"webhooks": []any{fields{
		"name": "sample.towtank.io", "sideEffects": "None", "admissionReviewVersions": []any{"v1"},
		"clientConfig": fields{"service": fields{"namespace": "default", "name": "sample"}},
	}}})
	err := wait.PollUntilContextTimeout(ctx, 50*time.Millisecond, 20*time.Second, true,
		func(ctx context.Context) (bool, error) {
			o, err := a.client.Resource(validating).
				Create(ctx, sample, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
			if err != nil {
				return false, nil
			}
			return o.Object["webhooks"].([]any)[0].(fields)["matchConditions"] != nil, nil
		})
	if err != nil && ctx.Err() == nil {
		const format = "The API server does not apply MutatingAdmissionPolicy %s. " +
			"A request may fail if it directly follows the creation of a webhook."
		a.options.Warn(format, policyName)
		return nil
	}
	if err != nil {
		return fmt.Errorf("waiting for MutatingAdmissionPolicy %s: %w", policyName, err)
	}
	return nil
}
