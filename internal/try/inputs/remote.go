package inputs

import (
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// remoteChart is a chart in a Helm repository or an OCI registry. The repository is "" if the input does not name it.
type remoteChart struct{ repository, name, version string }

func (c remoteChart) String() string { return strings.TrimSpace(c.name + " " + c.version) }

var (
	chartName    = regexp.MustCompile(`^\w[\w.-]*$`)
	exactVersion = regexp.MustCompile(`^v?\d+\.\d+\.\d+([-+][\w.+-]+)?$`)
)

// cachePath returns the path, relative to Options.ChartDirectory, at which a pulled chart is stored. It includes the
// repository, because two repositories may have different charts of the same name. It is "" if the repository is not an
// http, https or oci URL.
func (c remoteChart) cachePath() string {
	u, err := url.Parse(c.repository)
	if err != nil || u.Host == "" || !slices.Contains([]string{"http", "https", "oci"}, u.Scheme) {
		return ""
	}
	repository := "@" + url.QueryEscape(u.Host+strings.TrimSuffix(u.Path, "/"))
	return filepath.Join(repository, c.name+"-"+url.QueryEscape(c.version)+".tgz")
}

// findChart returns the local path of the remote chart c. It looks in Options.ChartDirectory, and downloads the chart
// only if Options.Pull is set.
//
// parentDirs are the directories of the parent chart that depends on c. They are never returned: a parent chart often
// has the same name as its dependency, and could be mistaken for that dependency.
func (s *Set) findChart(c remoteChart, parentDirs ...string) (string, error) {
	if dir, name := path.Split(c.name); dir != "" {
		c.repository = strings.TrimSuffix(c.repository, "/") + "/" + strings.TrimSuffix(dir, "/")
		c.name = name
	}
	if !chartName.MatchString(c.name) {
		return "", fmt.Errorf("found the chart name %q, allowed: letters, digits, -, _ and dots", c.name)
	}
	dir := s.options.ChartDirectory
	files := []string{c.name + "-" + c.version + ".tgz", c.name}
	if exactVersion.MatchString(c.version) || !s.options.Pull { // a range may have a newer chart by now
		files = slices.Insert(files, 0, c.cachePath())
	}
	for _, file := range files {
		if dir == "" || !filepath.IsLocal(file) {
			continue
		}
		for _, at := range []string{s.pathAtRevision(filepath.Join(dir, file)), filepath.Join(dir, file)} {
			info, err := os.Stat(at)
			if err == nil && (!info.IsDir() || (isChart(at) && !slices.Contains(parentDirs, realPath(at)))) {
				return realPath(at), nil
			}
		}
	}
	switch {
	case !s.options.Pull:
		return "", fmt.Errorf("the chart %s is remote; add --pull or --charts", c)
	case c.cachePath() == "":
		return "", fmt.Errorf("the input has no http, https or oci URL for the chart %s; name a directory that has "+
			"it with --charts", c)
	}
	to := realPath(filepath.Join(dir, c.cachePath()))
	err, tried := s.pullResults[to]
	if !tried {
		if err = pull(c, to); err != nil {
			err = fmt.Errorf("cannot pull the chart %s: %w", c, err)
			s.Failed = append(s.Failed, Failure{Name: c.String(), Err: err})
		}
		s.pullResults[to] = err
	}
	return realPath(to), err
}

// pull downloads the archive of the Helm chart c. The parameter to is the path of the file to create. pull runs helm
// pull with the user's credentials and proxy settings.
func pull(c remoteChart, to string) error {
	helm, err := exec.LookPath("helm")
	if err != nil {
		return errNoHelm
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o750); err != nil {
		return err
	}
	scratch, err := os.MkdirTemp(filepath.Dir(to), ".pull-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scratch) //nolint:errcheck // the result does not depend on it
	args := []string{"pull", "--destination=" + scratch, "--version=" + c.version}
	if strings.HasPrefix(c.repository, "oci://") {
		args = append(args, strings.TrimSuffix(c.repository, "/")+"/"+c.name)
	} else {
		args = append(args, "--repo="+c.repository, c.name)
	}
	command := exec.Command(helm, args...)
	if output, err := command.CombinedOutput(); err != nil {
		return fmt.Errorf("helm pull: %w: %s", err, strings.TrimSpace(string(output)))
	}
	archives, err := os.ReadDir(scratch)
	if err != nil || len(archives) != 1 {
		return errors.Join(errors.New("helm pull has not stored one archive"), err)
	}
	return os.Rename(filepath.Join(scratch, archives[0].Name()), to)
}
