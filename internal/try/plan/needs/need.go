package needs

// Need is a Service or host that a container is configured to connect to. The name was found in the container's env,
// command, args or ConfigMaps.
type Need struct {
	// These are the ID of the Pod or workload, and the path of the field that names the destination. Plan.Where accepts
	// them.
	WorkloadID, Field  string
	Namespace, Service string
	// Host is set instead of Service if the destination is not a Service of the input.
	Host string
	// Port is 0 if none is named.
	Port int
	// Source describes where the name was found, as in "env CART_ADDR". It never contains the setting's value.
	Source string
}
