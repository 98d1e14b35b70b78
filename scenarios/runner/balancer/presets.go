package balancer

import "time"

// preset has the defaults of one provider.
type preset struct {
	name string
	// local and cluster are the checks for each externalTrafficPolicy. With Local, the port is always the Service's
	// healthCheckNodePort.
	local, cluster Check
	// failsOpen and removesLeaving are the provider's values for Balancer.FailsOpen and Balancer.removesLeaving.
	failsOpen, removesLeaving bool
	// annotations name the Service annotations that the provider reads.
	annotations annotationKeys
}

// annotationKeys has the key of the annotation for each property of a check, or "" if there is no such annotation.
type annotationKeys struct{ interval, timeout, unhealthy, healthy, port, protocol, path string }

const (
	awsPrefix   = "service.beta.kubernetes.io/aws-load-balancer-"
	azurePrefix = "service.beta.kubernetes.io/azure-"
)

var awsAnnotations = annotationKeys{
	interval:  awsPrefix + "healthcheck-interval",
	timeout:   awsPrefix + "healthcheck-timeout",
	unhealthy: awsPrefix + "healthcheck-unhealthy-threshold",
	healthy:   awsPrefix + "healthcheck-healthy-threshold",
	port:      awsPrefix + "healthcheck-port",
	protocol:  awsPrefix + "healthcheck-protocol",
	path:      awsPrefix + "healthcheck-path",
}

// Azure has one threshold for both directions.
var azureAnnotations = annotationKeys{
	interval:  azurePrefix + "load-balancer-health-probe-interval",
	unhealthy: azurePrefix + "load-balancer-health-probe-num-of-probe",
	healthy:   azurePrefix + "load-balancer-health-probe-num-of-probe",
}

// The names of the presets.
const (
	awsClassic    = "aws-classic"
	awsNLB        = "aws-nlb"
	awsController = "aws-lbc"
	gcp           = "gcp"
	gcpIngress    = "gcp-ingress-gce"
	azure         = "azure"
	kind          = "kind"
	// custom is the preset for any other balancer. The user must give its interval and its two thresholds.
	custom = "custom"
)

var gcpProxyCheck = Check{
	Port: ProxyPort, HTTP: true, Interval: 8 * time.Second, Timeout: time.Second, Unhealthy: 3, Healthy: 1,
}

// presets is the one table of providers. The values are the defaults in the source of each provider's controller.
// docs/reference/balancers.md shows the table, and a test compares them.
var presets = []preset{
	{
		name:        awsClassic, // cloud-provider-aws
		local:       Check{Interval: 10 * time.Second, Timeout: 5 * time.Second, Unhealthy: 6, Healthy: 2},
		cluster:     Check{Interval: 10 * time.Second, Timeout: 5 * time.Second, Unhealthy: 6, Healthy: 2},
		annotations: awsAnnotations,
	},
	{
		name:        awsNLB, // cloud-provider-aws
		local:       Check{Interval: 10 * time.Second, Timeout: 10 * time.Second, Unhealthy: 2, Healthy: 2},
		cluster:     Check{Interval: 30 * time.Second, Timeout: 10 * time.Second, Unhealthy: 3, Healthy: 3},
		failsOpen:   true,
		annotations: awsAnnotations,
	},
	{
		name:           awsController, // aws-load-balancer-controller
		local:          Check{Interval: 10 * time.Second, Timeout: 6 * time.Second, Unhealthy: 2, Healthy: 2},
		cluster:        Check{Interval: 10 * time.Second, Timeout: 10 * time.Second, Unhealthy: 3, Healthy: 3},
		failsOpen:      true,
		removesLeaving: true,
		annotations:    awsAnnotations,
	},
	{
		name:      gcp, // cloud-provider-gcp
		local:     Check{Interval: 8 * time.Second, Timeout: time.Second, Unhealthy: 3, Healthy: 1},
		cluster:   gcpProxyCheck,
		failsOpen: true,
	},
	{
		name:      gcpIngress, // ingress-gce
		local:     Check{Interval: 3 * time.Second, Timeout: time.Second, Unhealthy: 2, Healthy: 1},
		cluster:   gcpProxyCheck,
		failsOpen: true,
	},
	{
		name:        azure, // cloud-provider-azure
		local:       Check{Interval: 5 * time.Second, Unhealthy: 2, Healthy: 2, FailsFast: true},
		cluster:     Check{Interval: 5 * time.Second, Unhealthy: 2, Healthy: 2},
		annotations: azureAnnotations,
	},
	{
		name:  kind, // cloud-provider-kind
		local: Check{Interval: 2 * time.Second, Timeout: 3 * time.Second, Unhealthy: 2, Healthy: 1},
		cluster: Check{
			Port: ProxyPort, HTTP: true, Interval: 2 * time.Second, Timeout: 3 * time.Second, Unhealthy: 2, Healthy: 1,
		},
	},
	{name: custom},
}

// Names returns the names of the presets.
func Names() (names []string) {
	for _, p := range presets {
		names = append(names, p.name)
	}
	return names
}
