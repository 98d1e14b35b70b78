package inputs

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/validation"

	"towtank/lib/manifest"
)

// Release is an installation of a Helm chart. Empty fields have Helm's defaults.
type Release struct {
	Name, Namespace string
	// Set has arguments of helm --set, and flags are further options of helm template.
	Set, flags []string
	// values are the contents of values files. Later ones override earlier ones.
	values [][]byte
	// withoutDefaults is set if the values replace the chart's own values.yaml.
	withoutDefaults bool
}

func (s *Set) addValues(r *Release, file string) error {
	if info, err := os.Stat(file); err == nil && !info.Mode().IsRegular() { // a comparison reads it twice
		return fmt.Errorf("%s: found a directory or a pipe, allowed: a file", file)
	}
	data, err := manifest.ReadFile(file)
	if err != nil {
		return err
	}
	if problems := manifest.Read(data).Errors; len(problems) > 0 {
		return fmt.Errorf("%s:%d: %s", file, problems[0].Line, problems[0].Text)
	}
	r.values = append(r.values, data)
	s.used[realPath(file)] = true
	return nil
}

// usualAPIs are the APIs that charts often check for before they create a route, a monitor or a disruption budget.
var usualAPIs = []struct{ version, kinds string }{
	{"monitoring.coreos.com/v1", "ServiceMonitor PodMonitor PrometheusRule"},
	{"gateway.networking.k8s.io/v1", "Gateway HTTPRoute GRPCRoute"},
	{"networking.k8s.io/v1", "Ingress IngressClass NetworkPolicy"},
	{"policy/v1", "PodDisruptionBudget"},
	{"autoscaling/v2", "HorizontalPodAutoscaler"},
	{"batch/v1", "CronJob"},
	{"discovery.k8s.io/v1", "EndpointSlice"},
}

// helmArguments returns the arguments for helm template that render the chart as release r, without the chart's tests.
// It passes the values as files that it writes into tempDir, because helm would download a file whose name is a URL.
func (s *Set) helmArguments(chart string, r Release, tempDir *os.Root) ([]string, error) {
	if strings.HasPrefix(chart, "-") {
		chart = "./" + chart
	}
	args := []string{"template", chart, "--skip-tests"}
	if r.Name != "" {
		if len(validation.IsDNS1123Subdomain(r.Name)) > 0 {
			return nil, fmt.Errorf("found the release name %q, allowed: lower case letters, digits, - and dots", r.Name)
		}
		args = slices.Insert(args, 1, r.Name)
	}
	if r.Namespace != "" {
		args = append(args, "--namespace="+r.Namespace)
	}
	for i, data := range r.values {
		name := fmt.Sprintf("values-%d.yaml", i+1)
		if err := tempDir.WriteFile(name, data, 0o600); err != nil {
			return nil, err
		}
		args = append(args, "--values="+filepath.Join(tempDir.Name(), name))
	}
	for _, value := range r.Set {
		args = append(args, "--set="+value)
	}
	args = append(args, r.flags...)
	if s.options.UsualAPIs {
		for _, api := range usualAPIs {
			args = append(args, "--api-versions="+api.version)
			for kind := range strings.FieldsSeq(api.kinds) {
				args = append(args, "--api-versions="+api.version+"/"+kind)
			}
		}
	}
	return args, nil
}

// ForCheckout returns a copy of o for reading another checkout of the input. o has the options for the input at
// inputPath, and checkoutPath is the corresponding path in the other checkout.
//
// Each Helm values file in o.ValueFiles is replaced by the file at the same relative position in the other checkout. If
// that file does not exist, the original file is kept and is listed in missingFiles.
func (o Options) ForCheckout(checkoutPath, inputPath string) (_ Options, missingFiles []string) {
	checkoutPath, inputPath = realPath(checkoutPath), realPath(inputPath)
	o.ValueFiles = slices.Clone(o.ValueFiles)
	for i, name := range o.ValueFiles {
		relative, err := filepath.Rel(inputPath, realPath(name))
		other := filepath.Join(checkoutPath, relative)
		if _, absent := os.Stat(other); err != nil || absent != nil {
			missingFiles = append(missingFiles, name)
		} else if other != realPath(name) {
			o.ValueFiles[i] = other
		}
	}
	// A checkout inside the work tree needs its own root, or its references would resolve to the current files.
	dir := inputPath
	if info, err := os.Stat(inputPath); err == nil && !info.IsDir() {
		dir = filepath.Dir(inputPath)
	}
	if top, err := gitOutput(dir, "rev-parse", "--show-toplevel"); err == nil {
		if root, ok := strings.CutSuffix(checkoutPath, strings.TrimPrefix(inputPath, filepath.FromSlash(top))); ok {
			o.root = root
		}
	}
	return o, missingFiles
}
