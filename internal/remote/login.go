package remote

import (
	"net/http"

	_ "k8s.io/client-go/plugin/pkg/client/auth/oidc" // kubeconfigs with auth-provider: oidc
	"k8s.io/client-go/rest"
)

// login runs the credential plugin of a kubeconfig, if it has one. The plugin may wait for the user to log in with a
// browser, which must not count against the time-out of the first request. client-go caches the credentials.
func login(config *rest.Config) error {
	if config.ExecProvider == nil {
		return nil
	}
	transport, err := rest.HTTPWrappersForConfig(config, noopTransport{})
	if err != nil {
		return err
	}
	request, err := http.NewRequest(http.MethodGet, config.Host, nil)
	if err != nil {
		return err
	}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}
	return response.Body.Close()
}

// noopTransport is an http.RoundTripper that returns an empty response without sending the request.
type noopTransport struct{}

func (noopTransport) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: http.StatusNoContent, Body: http.NoBody}, nil
}
