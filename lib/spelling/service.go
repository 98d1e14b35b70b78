package spelling

import "strings"

// ServiceHint returns the end of an error message if name is the DNS name of a Service, such as web.default.svc or
// web.default.svc.cluster.local. The hint shows how scenarios write that Service. It is "" for any other name.
func ServiceHint(name string) string {
	labels := strings.Split(name, ".")
	if len(labels) < 3 || labels[2] != "svc" {
		return ""
	}
	return "; the Service of that DNS name is written svc/" + labels[1] + "/" + labels[0]
}
