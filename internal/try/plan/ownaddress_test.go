package plan

import (
	"fmt"
	"strings"
	"testing"
)

// dialled returns the Services and hosts that the Pod p needs, with the given fields in its container. The Service self
// selects p, and the Service other does not.
func dialled(t *testing.T, container, config string) string {
	t.Helper()
	p := mustPlan(t,
		objectYAML("v1", "Service", "name: self", "spec: {selector: {app: p}, ports: [{port: 80}]}"),
		objectYAML("v1", "Service", "name: other", "spec: {selector: {app: o}, ports: [{port: 80}]}"),
		objectYAML("v1", "ConfigMap", "name: files", fmt.Sprintf("data: {config: %q}", config)),
		objectYAML("networking.k8s.io/v1", "NetworkPolicy", "name: p", "spec: {podSelector: {}}"),
		objectYAML("v1", "Pod", "name: p, labels: {app: p}", "spec: {volumes: [{name: v, configMap: {name: files}}], "+
			"containers: [{name: c, image: x, volumeMounts: [{name: v, mountPath: /a}], "+container+"}]}"))
	var got []string
	for _, n := range p.Needs {
		got = append(got, n.Service)
	}
	for _, n := range p.Hosts {
		got = append(got, n.Host)
	}
	return strings.Join(got, " ")
}

func TestAnnouncedURLsAreNotDialled(t *testing.T) {
	own := strings.Fields(`PUBLIC_URL EXTERNAL_URL GITLAB_EXTERNAL_URL PUBLIC_BASE_URL publicBaseUrl SELF_URL APP_URL
		SITE_URL GF_SERVER_ROOT_URL NEXTAUTH_URL OAUTH2_REDIRECT_URI OAuthCallbackURL CANONICAL_HOST ASPNETCORE_URLS
		PUBLIC_DOMAIN ANNOUNCE_URL LISTEN_CLIENT_URLS HTTP_BIND`)
	servers := strings.Fields(`API_URL BASE_URL OPENAI_BASE_URL EXTERNAL_API_URL PUBLIC_KEY_URL JIRA_SITE_URL
		API_ROOT_URL SHUTDOWN_URL ANNOUNCEMENTS_URL WEBHOOK_URL REBIND PAYMENT_EXTERNAL_URL SLACK_CALLBACK_URL`)
	for _, host := range []string{"203.0.113.9", "shop.example.com", "self"} {
		env := func(name string) string { return fmt.Sprintf("env: [{name: %s, value: 'https://%s/'}]", name, host) }
		for _, name := range own {
			expect(t, env(name), dialled(t, env(name), ""), "")
		}
		for _, name := range servers {
			expect(t, env(name), dialled(t, env(name), ""), host)
		}
	}
}

func TestAnnouncedAddressesInOtherForms(t *testing.T) {
	for _, c := range []struct{ container, config, want string }{
		{container: "args: [--web.external-url, 'https://a.org', --remote, 'https://b.org']", want: "b.org"},
		{container: "command: [sh, -c, 'x --public-url=https://a.org --remote=https://b.org']", want: "b.org"},
		{container: "args: ['--bind=203.0.113.9:80', '-Dserver.bind=203.0.113.9:81']"},
		{container: "env: [{name: PUBLIC_IP, value: 203.0.113.9}, {name: PUBLIC_PORT, value: '80'}]"},
		{container: "env: [{name: PUBLIC_URL, value: 'https://a.org'}], args: ['https://a.org']", want: "a.org"},
		{container: "env: [{name: S3_PUBLIC_URL, value: 'http://other'}], args: ['http://other']", want: "other"},
		{container: "env: [{name: S3_PUBLIC_HOST, value: other}]", want: "other"},
		{container: "env: [{name: DATABASE_PUBLIC_URL, value: 'postgres://db.org/x'}]", want: "db.org"},
		{container: "env: [{name: DB_EXTERNAL_HOST, value: 'db.org:5432'}]", want: "db.org"},
		{container: "env: [{name: REDIS_PUBLIC_ADDR, value: '203.0.113.7:6379'}]", want: "203.0.113.7"},
		{config: "[server]\nroot_url = https://a.org\napi_url = https://b.org", want: "b.org"},
		{config: `{"redirect_uris": ["https://a.org", "https://a.net"], "issuer": "https://b.org"}`, want: "b.org"},
		{config: "redirectURIs:\n- https://a.org\n- 'https://a.net'\npeers:\n- https://b.org", want: "b.org"},
		{config: "listeners:\n- tcp://a.org:80\n- upstream: https://b.org", want: "b.org"},
	} {
		expect(t, c.container+c.config, dialled(t, c.container, c.config), c.want)
	}
}
