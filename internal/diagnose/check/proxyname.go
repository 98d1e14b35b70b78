package check

import "towtank/agent/services/serviceproxy"

// testServiceLabels returns the labels with which the agents serve the test Service. Without proxyAll it returns none,
// because no proxy would serve the node port of a labelled Service.
func (f *clusterState) testServiceLabels() map[string]string {
	if f.settings.ServiceProxyName == "" || !f.settings.ProxyAll {
		return nil
	}
	return map[string]string{serviceproxy.Label: f.settings.ServiceProxyName}
}

// proxyNameAdvice warns about serviceProxyName without proxyAll.
func (f *clusterState) proxyNameAdvice() []Check {
	if f.settings.ServiceProxyName == "" || f.settings.ProxyAll {
		return nil
	}
	const text = "set proxyAll: true, or else only Pods reach the Services that serviceProxyName selects; " +
		"this check tests a Service of kube-proxy instead"
	return []Check{{What: "Advice", To: text, OK: true, Advice: true}}
}
