package balancer

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/utils/ptr"
)

// FieldError reports a field of a Service from which no balancer can be derived.
type FieldError struct {
	// Field is a path such as "spec.type".
	Field string
	Err   error
}

func (e *FieldError) Error() string { return e.Field + ": " + e.Err.Error() }

func (e *FieldError) Unwrap() error { return e.Err }

// ErrPodTargets is the error for a balancer that bypasses the nodes.
var ErrPodTargets = errors.New("the balancer sends to Pod IPs, and only balancers that send to nodes are modelled")

// For returns the Balancer that s describes for the Service svc. It starts with the preset's health check for the
// Service's externalTrafficPolicy, applies the Service's annotations, and then applies the user's overrides. It returns
// a *FieldError if the Service is not of type LoadBalancer, has an invalid annotation, or has a balancer that sends
// directly to Pod IPs.
func (s Spec) For(svc *corev1.Service) (Balancer, error) {
	p := s.preset
	if svc.Spec.Type != corev1.ServiceTypeLoadBalancer {
		return Balancer{}, &FieldError{"spec.type", fmt.Errorf("found %s, allowed: LoadBalancer", svc.Spec.Type)}
	}
	if field := podTargetField(svc); field != "" && p.annotations == awsAnnotations {
		return Balancer{}, &FieldError{field, ErrPodTargets}
	}
	b := Balancer{
		Name:           p.name,
		Check:          p.cluster,
		FailsOpen:      ptr.Deref(s.failsOpen, p.failsOpen),
		removesLeaving: p.removesLeaving,
	}
	if svc.Spec.ExternalTrafficPolicy == corev1.ServiceExternalTrafficPolicyLocal {
		b.Check = p.local
		b.Port = uint16(svc.Spec.HealthCheckNodePort)
		b.HTTP = true
	}
	byDefault := b.Check
	if err := b.readAnnotations(svc, p.annotations); err != nil {
		return Balancer{}, err
	}
	switch {
	case s.own.Port == ProxyPort: // it replaces both annotations
	case b.Port != byDefault.Port:
		b.CheckAnnotation = p.annotations.port
	case b.HTTP != byDefault.HTTP:
		b.CheckAnnotation = p.annotations.protocol
	}
	b.Interval = cmp.Or(s.own.Interval, b.Interval)
	b.Timeout = cmp.Or(s.own.Timeout, b.Timeout)
	b.Unhealthy = cmp.Or(s.own.Unhealthy, b.Unhealthy)
	b.Healthy = cmp.Or(s.own.Healthy, b.Healthy)
	if s.own.Port == ProxyPort {
		b.Port = ProxyPort
		b.HTTP = true
	}
	if p.name == custom {
		b.Timeout = cmp.Or(b.Timeout, b.Interval)
	}
	return b, nil
}

// AnnotationField returns the path of the annotation with the given key.
func AnnotationField(key string) string { return "metadata.annotations[" + key + "]" }

// readAnnotations replaces the values of c for which the Service has one of the annotations.
func (c *Check) readAnnotations(svc *corev1.Service, keys annotationKeys) error {
	seconds := func(d *time.Duration) func(string) error {
		return func(text string) error {
			n, err := parseNumber(text, int(maxInterval/time.Second))
			*d = time.Duration(n) * time.Second
			return err
		}
	}
	threshold := func(n *int) func(string) error {
		return func(text string) (err error) {
			*n, err = parseNumber(text, maxThreshold)
			return err
		}
	}
	for _, a := range []struct {
		key  string
		read func(string) error
	}{
		{keys.interval, seconds(&c.Interval)},
		{keys.timeout, seconds(&c.Timeout)},
		{keys.unhealthy, threshold(&c.Unhealthy)},
		{keys.healthy, threshold(&c.Healthy)},
		{keys.protocol, c.setProtocol},
		{keys.port, func(text string) error { return c.setPort(svc, text) }},
		{keys.path, c.checkPath},
	} {
		text, isSet := svc.Annotations[a.key]
		if !isSet {
			continue
		}
		if err := a.read(text); err != nil {
			return &FieldError{AnnotationField(a.key), err}
		}
	}
	// No container runs, so a check of the workload itself passes whenever it connects.
	c.HTTP = c.HTTP && c.Port != NodePort
	return nil
}

func (c *Check) setProtocol(text string) error {
	if !slices.Contains([]string{"TCP", "SSL", "HTTP", "HTTPS"}, strings.ToUpper(text)) {
		return fmt.Errorf("found %q, allowed: TCP, SSL, HTTP, HTTPS", text)
	}
	c.HTTP = strings.HasPrefix(strings.ToUpper(text), "HTTP")
	return nil
}

// setPort reads a number, the name of one of the Service's ports, or "traffic-port".
func (c *Check) setPort(svc *corev1.Service, text string) error {
	isNamed := func(p corev1.ServicePort) bool { return p.Name != "" && p.Name == text }
	if text == "traffic-port" || slices.ContainsFunc(svc.Spec.Ports, isNamed) {
		c.Port = NodePort
		return nil
	}
	n, err := parseNumber(text, math.MaxUint16)
	if err != nil {
		return fmt.Errorf("%w, traffic-port, or the name of a port", err)
	}
	c.Port = uint16(n)
	if slices.ContainsFunc(svc.Spec.Ports, func(p corev1.ServicePort) bool { return int(p.NodePort) == n }) {
		c.Port = NodePort
	}
	return nil
}

// checkPath rejects a path that changes the answer. Only kube-proxy's health port looks at the path.
func (c *Check) checkPath(text string) error {
	if c.HTTP && c.Port == ProxyPort && text != "/healthz" {
		return fmt.Errorf("found %q, modelled on port %d: /healthz", text, ProxyPort)
	}
	return nil
}

const (
	awsType       = awsPrefix + "type"
	awsTargetType = awsPrefix + "nlb-target-type"
	// eksClass is the loadBalancerClass of EKS Auto Mode, whose targets are Pod IPs by default.
	eksClass = "eks.amazonaws.com/nlb"
)

// podTargetField returns the field that makes an AWS balancer send to Pod IPs, or "" if it sends to nodes.
func podTargetField(svc *corev1.Service) string {
	switch target := svc.Annotations[awsTargetType]; {
	case svc.Annotations[awsType] == "nlb-ip":
		return AnnotationField(awsType)
	case target == "ip" && svc.Annotations[awsType] != "nlb": // cloud-provider-aws ignores the target type
		return AnnotationField(awsTargetType)
	case target == "" && ptr.Deref(svc.Spec.LoadBalancerClass, "") == eksClass:
		return "spec.loadBalancerClass"
	}
	return ""
}

var presetByClass = map[string]string{
	"service.k8s.aws/nlb":                    awsController,
	eksClass:                                 awsController,
	"networking.gke.io/l4-regional-external": gcpIngress,
	"networking.gke.io/l4-regional-internal": gcpIngress,
}

// Detect returns the preset that the Service's class or annotations imply. It returns false if they name no provider,
// or several.
func Detect(svc *corev1.Service) (Spec, bool) {
	var names []string
	if class := svc.Spec.LoadBalancerClass; class != nil {
		names = append(names, presetByClass[*class])
	} else {
		for _, key := range slices.Sorted(maps.Keys(svc.Annotations)) {
			if name := presetOf(key, svc.Annotations); name != "" && !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
	}
	if len(names) != 1 {
		return Spec{}, false
	}
	s, err := ParseSpec(names[0])
	return s, err == nil
}

// IsProviderAnnotation reports whether the key of an annotation belongs to one of the providers.
func IsProviderAnnotation(key string) bool { return presetOf(key, nil) != "" }

// presetOf returns the preset of the provider that owns an annotation's key, or "". The Service's other annotations
// choose among the presets of that provider.
func presetOf(key string, annotations map[string]string) string {
	isAWS := strings.HasPrefix(key, awsPrefix)
	isGCP := strings.HasPrefix(key, "cloud.google.com/") || strings.HasPrefix(key, "networking.gke.io/")
	switch {
	case isAWS && annotations[awsType] == "nlb":
		return awsNLB
	case isAWS && (annotations[awsType] == "external" || annotations[awsType] == "nlb-ip"):
		return awsController
	case isAWS && annotations[awsTargetType] != "":
		return awsController
	case isAWS:
		return awsClassic
	case isGCP && annotations["cloud.google.com/l4-rbs"] == "enabled":
		return gcpIngress
	case isGCP:
		return gcp
	case strings.HasPrefix(key, azurePrefix):
		return azure
	}
	return ""
}

// ChecksOtherPort reports whether the check goes to a port that is neither the Service's node port nor a health port of
// the agent.
func (c Check) ChecksOtherPort(svc *corev1.Service) bool {
	return c.Port != NodePort && c.Port != ProxyPort && int32(c.Port) != svc.Spec.HealthCheckNodePort
}
