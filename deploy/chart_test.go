package deploy_test

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"towtank/agent/config/settings"
	"towtank/lib/version"
)

// program runs helm or promtool, and returns all that it prints.
func program(t *testing.T, name string, args ...string) (string, error) {
	if os.Getenv("TOWTANK_CHART") == "" {
		t.Skip("part of make test-chart") // make test needs only Go; CI runs that target, with helm and promtool
	}
	out, err := exec.Command(name, args...).CombinedOutput()
	return string(out), err
}

func template(t *testing.T, args ...string) (string, error) {
	return program(t, "helm", append([]string{"template", "towtank", "chart", "--kube-version=1.31.0"}, args...)...)
}

func read(t *testing.T, file string) string {
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// manifestFiles are the separate manifests, in the order in which they are applied.
var manifestFiles = []string{"crds.yaml", "ovs.yaml", "agent.yaml", "controller.yaml"}

// renderManifest returns one of manifestFiles as the chart renders it with the given arguments of Helm.
func renderManifest(t *testing.T, file string, args ...string) string {
	if file == "crds.yaml" {
		return read(t, "chart/files/crds.yaml")
	}
	text, err := template(t, append(args, "--show-only=templates/"+file)...)
	if err != nil {
		t.Fatal(text, err)
	}
	source := regexp.MustCompile(`(?m)^# Source: .*\n`)
	return strings.TrimSpace(strings.TrimPrefix(source.ReplaceAllString(text, ""), "---\n")) + "\n"
}

func TestChartMakesTheManifests(t *testing.T) {
	made := map[string]string{}
	for _, file := range manifestFiles {
		made[file] = renderManifest(t, file)
	}
	made["uninstall.yaml"] = renderManifest(t, "uninstall.yaml", "--set=uninstall=true")
	for file, text := range made {
		text = "# Made of deploy/chart by make manifests.\n" + text
		if *update {
			NewWithT(t).Expect(os.WriteFile(file, []byte(text), 0o644)).To(Succeed())
		} else if read(t, file) != text {
			t.Errorf("%s is not what the chart makes: make manifests", file)
		}
	}
}

func TestChartValues(t *testing.T) {
	g := NewWithT(t)
	text, err := template(t, "--values=testdata/values.yaml")
	g.Expect(err).NotTo(HaveOccurred(), text)
	for _, want := range []string{"image: registry.example/net/towtank:7", `- name: "pull"`, "--log-level=2",
		"--metrics-address=:10352", "--membership=egressgroup", `value: "fd00::1"`, `path: "/var/lib/cni/bin"`,
		"kind: PodMonitor", "alert: TowtankNoLeader", `"grafana_dashboard":"1"`, `"release":"metrics"`} {
		g.Expect(text).To(ContainSubstring(want))
	}
	g.Expect(text).NotTo(Or(ContainSubstring("name: towtank-ovs"), ContainSubstring("CustomResourceDefinition")))

	var files corev1.ConfigMap
	for document := range strings.SplitSeq(text, "\n---\n") {
		if strings.Contains(document, "settings.yaml: |") {
			g.Expect(yaml.UnmarshalStrict([]byte(document), &files)).To(Succeed())
		}
	}
	file := filepath.Join(t.TempDir(), "settings.yaml")
	g.Expect(os.WriteFile(file, []byte(files.Data["settings.yaml"]), 0o600)).To(Succeed())
	g.Expect(settings.Read(file)).To(And(HaveField("ServiceCIDRs", HaveLen(2)), HaveField("MTU", 9000),
		HaveField("NetworkPolicy", "off")))
	var chain struct{ Plugins []struct{ Type string } }
	g.Expect(json.Unmarshal([]byte(files.Data["10-towtank.conflist"]), &chain)).To(Succeed())
	g.Expect(chain.Plugins).To(HaveExactElements(HaveField("Type", "towtank-cni"), HaveField("Type", "portmap"),
		HaveField("Type", "bandwidth")))
}

// podTemplate returns the Pod template of the workload in a template of the chart.
func podTemplate(t *testing.T, file string, args ...string) corev1.PodTemplateSpec {
	var template corev1.PodTemplateSpec
	for document := range strings.SplitSeq(renderManifest(t, file, args...), "\n---\n") {
		var object struct {
			Spec struct{ Template *corev1.PodTemplateSpec }
		}
		NewWithT(t).Expect(yaml.Unmarshal([]byte(document), &object)).To(Succeed())
		if object.Spec.Template != nil {
			template = *object.Spec.Template
		}
	}
	return template
}

// noSchedule returns the toleration of the NoSchedule taint with the given key.
func noSchedule(key string) corev1.Toleration {
	return corev1.Toleration{Key: key, Operator: corev1.TolerationOpExists, Effect: corev1.TaintEffectNoSchedule}
}

// towtank check and kubectl describe show why a container has failed only if the kubelet copies the end of its log.
func TestChartKeepsTheLastErrorOfOurPrograms(t *testing.T) {
	for _, file := range []string{"agent.yaml", "controller.yaml"} {
		pod := podTemplate(t, file).Spec
		NewWithT(t).Expect(append(pod.InitContainers, pod.Containers...)).
			To(HaveEach(HaveField("TerminationMessagePolicy", corev1.TerminationMessageFallbackToLogsOnError)), file)
	}
}

func TestChartPlacesAndLabelsEachWorkload(t *testing.T) {
	for _, name := range []string{"agent", "controller", "ovs"} {
		g := NewWithT(t)
		pod := podTemplate(t, name+".yaml", "--set-json="+name+`={"nodeSelector": {"net": "true"},
			"affinity": {"podAntiAffinity": {}}, "tolerations": [{"key": "infra", "operator": "Exists"}],
			"podLabels": {"team": "a, b"}, "podAnnotations": {"owner": "7"}}`)
		g.Expect(pod.Spec.NodeSelector).To(Equal(map[string]string{"kubernetes.io/os": "linux", "net": "true"}), name)
		g.Expect(pod.Spec.Affinity).To(HaveField("PodAntiAffinity", Not(BeNil())), name)
		want := []any{HaveField("Key", "infra"), noSchedule("node-role.kubernetes.io/control-plane")}
		if name != "controller" { // These run before the node has a network.
			want = append(want, noSchedule(corev1.TaintNodeNotReady),
				noSchedule("node.cloudprovider.kubernetes.io/uninitialized"))
		}
		g.Expect(pod.Spec.Tolerations).To(ConsistOf(want...), name)
		g.Expect(pod.Labels).To(And(HaveKeyWithValue("team", "a, b"), HaveLen(3)), name)
		g.Expect(pod.Annotations).To(HaveKeyWithValue("owner", "7"), name)

		text, err := template(t, "--set-json="+name+`.podLabels={"app.kubernetes.io/name": "x"}`)
		g.Expect(err).To(HaveOccurred())
		g.Expect(text).To(ContainSubstring(name + ".podLabels: app.kubernetes.io/name is set by the chart"))
	}
}

func TestUninstallManifestFollowsTheInstalledValues(t *testing.T) {
	g := NewWithT(t)
	g.Expect(template(t)).NotTo(ContainSubstring("towtank-uninstall"))
	pod := podTemplate(t, "uninstall.yaml", "--values=testdata/values.yaml",
		"--set=uninstall=true,agent.nodeSelector.net=ovs").Spec
	g.Expect(append(pod.InitContainers, pod.Containers...)).
		To(HaveEach(HaveField("Image", "registry.example/net/towtank:7")))
	g.Expect(pod.ImagePullSecrets).To(ConsistOf(HaveField("Name", "pull")))
	g.Expect(pod.NodeSelector).To(HaveKeyWithValue("net", "ovs"))
	g.Expect(pod.Volumes).To(ContainElement(HaveField("HostPath.Path", "/var/lib/cni/bin")))

	text, err := template(t, "--set=uninstall=true", "--is-upgrade")
	g.Expect(err).To(HaveOccurred())
	g.Expect(text).To(ContainSubstring("uninstall: is only for helm template"))
}

// Argo CD renders the chart without a cluster, so only ovs.tag can keep the image of Open vSwitch.
func TestChartKeepsThePinnedOVS(t *testing.T) {
	g := NewWithT(t)
	before, err := template(t, "--show-only=templates/ovs.yaml", "--set=ovs.tag=v1,image.tag=v1")
	g.Expect(err).NotTo(HaveOccurred(), before)
	g.Expect(before).To(ContainSubstring("image: towtank-ovs:v1"))
	g.Expect(template(t, "--show-only=templates/ovs.yaml", "--set=ovs.tag=v1,image.tag=v2")).To(Equal(before))
}

func TestChartPausesBetweenAgentsOnRequest(t *testing.T) {
	g := NewWithT(t)
	g.Expect(template(t, "--show-only=templates/agent.yaml")).NotTo(ContainSubstring("minReadySeconds"))
	paused, err := template(t, "--show-only=templates/agent.yaml", "--set=agent.minReadySeconds=30")
	g.Expect(err).NotTo(HaveOccurred(), paused)
	g.Expect(paused).To(ContainSubstring("\n  minReadySeconds: 30\n  updateStrategy:"))
}

func TestChartOptsOutOfEviction(t *testing.T) {
	g := NewWithT(t)
	optsOut := ContainSubstring(`cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"`)
	g.Expect(template(t, "--show-only=templates/agent.yaml")).To(optsOut)
	g.Expect(template(t, "--show-only=templates/ovs.yaml")).To(optsOut)
	g.Expect(template(t, "--show-only=templates/ovs.yaml", "--set=ovs.tag=0.5.0")).NotTo(optsOut)
}

func TestChartAcceptsRetiredSettingsAndAgentGrace(t *testing.T) {
	values := []string{"agentGrace=5m", "agentGrace=0s"}
	for _, name := range settings.RetiredNames() {
		values = append(values, name+"=0.5", name+"=false")
	}
	for _, value := range values {
		text, err := template(t, "--set=settings."+value)
		NewWithT(t).Expect(err).NotTo(HaveOccurred(), text)
	}
}

func TestChartSpreadsTheControllers(t *testing.T) {
	NewWithT(t).Expect(template(t, "--show-only=templates/controller.yaml")).To(
		ContainSubstring("whenUnsatisfiable: DoNotSchedule"))
}

func TestChartPausesBetweenAgentsWithProxyAll(t *testing.T) {
	g := NewWithT(t)
	const agent, proxyAll = "--show-only=templates/agent.yaml", "--set=settings.proxyAll=true,apiServer.host=api"
	g.Expect(template(t, agent, proxyAll)).To(ContainSubstring("\n  minReadySeconds: 30\n"))
	g.Expect(template(t, agent, proxyAll, "--set=agent.minReadySeconds=0")).NotTo(ContainSubstring("minReadySeconds"))
}

func TestChartRefuses(t *testing.T) {
	for value, want := range map[string]string{
		"settings.trafficmode=encap":               "trafficmode",
		"settings.mtu=3":                           "mtu",
		"settings.serviceCIDRs={10.9}":             "serviceCIDRs",
		"settings.exceptCIDRs={::/0,10.96.0.0/99}": `settings.exceptCIDRs[1]: found "10.96.0.0/99", allowed: a network`,
		"settings.auditEvery=1.2.3s":               `settings.auditEvery: found "1.2.3s"`,
		"settings.memberTimeout=500ms":             "allowed: 1s and more",
		"settings.agentGrace=500ms":                "allowed: 0s, or 1s and more",
		"settings.proxyAll=true":                   "apiServer.host: is required",
		"apiServer.host=https://api:6443":          "without a port",
		"ovs.datapath=kernel":                      "datapath",

		"ovs.bridgedUplink=eth0":                                   "needs ovs.datapath netdev",
		"ovs.bridgedUplink=eth0,ovs.datapath=netdev,ovs.tag=0.5.0": "too old",

		"ovs.bridgedUplink=eth1,ovs.enabled=false":                                    "needs ovs.enabled",
		"ovs.bridgedUplink=eth1,ovs.datapath=netdev,settings.transportInterface=eth1": "name the bridge br-towtank",

		"settings.encryption=required":                               "needs settings.clusterCIDRs",
		"settings.clusterCIDRs={10.244.0.0}":                         "settings.clusterCIDRs[0]",
		"settings.resolvers={kube-dns}":                              "settings.resolvers[0]",
		"settings.resolvers={a/b,fd00::a,10.0.0.1,10.0.0.1/32}":      "settings.resolvers[3]",
		"settings.minDomainTTL=0s":                                   "settings.minDomainTTL",
		"settings.minDomainTTL=10081m":                               "168h and less",
		"settings.noSNAT=true":                                       "needs settings.trafficMode noEncap",
		"settings.transportInterface=eth*":                           "transportInterface",
		"settings.encryption=yes":                                    "encryption",
		"settings.encryption=required,settings.trafficMode=hybrid":   "needs settings.trafficMode encap",
		"settings.encryption=preferred,ovs.datapath=netdev":          "needs ovs.datapath system",
		"settings.encryption=required,settings.hardwareOffload=true": "settings.hardwareOffload",
	} {
		if text, err := template(t, "--set="+value); err == nil || !strings.Contains(text, want) {
			t.Errorf("%s: want an error with %q, got %v: %.200s", value, want, err, text)
		}
	}
}

func TestChartAlerts(t *testing.T) {
	if text, err := program(t, "promtool", "test", "rules", "testdata/rules_test.yaml"); err != nil {
		t.Error(text, err)
	}
}

func TestMetricsReferenceNamesEveryAlert(t *testing.T) {
	manual := read(t, "../docs/reference/metrics.md")
	for _, m := range regexp.MustCompile(`alert: (\w+)`).FindAllStringSubmatch(read(t, "chart/files/rules.yaml"), -1) {
		if !strings.Contains(manual, "`"+m[1]+"`") {
			t.Errorf("docs/reference/metrics.md does not name the alert %s", m[1])
		}
	}
}

// helm template does not print NOTES.txt, so a copy of the chart renders it as a manifest.
func TestChartWarnsIfOpenVSwitchLacksAToleration(t *testing.T) {
	g := NewWithT(t)
	chart := t.TempDir()
	g.Expect(os.CopyFS(chart, os.DirFS("chart"))).To(Succeed())
	notes := `{{ define "notes" }}` + read(t, "chart/templates/NOTES.txt") + `{{ end }}` +
		`notes: {{ include "notes" . | quote }}`
	g.Expect(os.WriteFile(chart+"/templates/shown.yaml", []byte(notes), 0o600)).To(Succeed())
	for values, warns := range map[string]bool{
		"agent.tolerations[0].key=a":                                            false,
		"agent.tolerations[0].key=a,ovs.tolerations[0].key=a":                   false,
		"agent.tolerations[0].key=a,ovs.tolerations[0].key=b,ovs.enabled=false": false,
		"agent.tolerations[0].key=a,ovs.tolerations[0].key=b":                   true,
		"ovs.tolerations[0].key=b":                                              true,
	} {
		text, err := program(t, "helm", "template", "towtank", chart, "--kube-version=1.31.0", "--set="+values)
		g.Expect(err).NotTo(HaveOccurred(), text)
		g.Expect(strings.Contains(text, "that ovs.tolerations lacks")).To(Equal(warns), values)
	}
}

// TestOneVersion does not need helm.
func TestOneVersion(t *testing.T) {
	g := NewWithT(t)
	g.Expect(read(t, "chart/Chart.yaml")).To(ContainSubstring("\nversion: %s\nappVersion: %[1]q\n", version.Release))
	files := []string{"towtank.yaml", "uninstall.yaml", "Dockerfile", "../docs/plugin/install.md"}
	for _, file := range files {
		tags := regexp.MustCompile(`towtank(?:-ovs)?[:_-](\d+(?:\.\d+)+)`).FindAllStringSubmatch(read(t, file), -1)
		g.Expect(tags).To(HaveEach(ContainElement(version.Release)), file)
	}
}

func TestChartQueriesMetricsThatExist(t *testing.T) {
	source := read(t, "../agent/shell/metrics.go") + read(t, "../agent/shell/drops.go") +
		read(t, "../agent/shell/encryption.go") + read(t, "../agent/shell/egressmetrics.go") +
		read(t, "../agent/shell/dropcounts.go")
	metric := regexp.MustCompile(`towtank_(?:agent|controller)_(\w+)`)
	for _, file := range []string{"chart/files/rules.yaml", "chart/files/dashboard.json"} {
		found := metric.FindAllStringSubmatch(read(t, file), -1)
		if len(found) == 0 {
			t.Errorf("%s has no query", file)
		}
		for _, m := range found {
			made := `(gauge|counter|byKind)\("` + m[1] + `"`
			if name, is := strings.CutSuffix(m[1], "_bucket"); is {
				made = `histogram\("` + name + `"`
			}
			if !regexp.MustCompile(made).MatchString(source) {
				t.Errorf("%s: there is no metric %s", file, m[0])
			}
		}
	}
}
