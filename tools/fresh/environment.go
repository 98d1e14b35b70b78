//go:build linux

package main

import (
	"errors"
	"os"
	"path/filepath"
)

// The simulated new user inherits only these settings from the caller, because they are needed to reach the module
// proxy.
var (
	// proxySettings are settings of the go command, which the caller may have stored with go env -w.
	proxySettings = []string{"GOPROXY", "GOSUMDB", "GONOSUMDB", "GONOPROXY", "GOINSECURE"}
	// networkVariables are environment variables.
	networkVariables = []string{
		"HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy",
		"SSL_CERT_FILE", "SSL_CERT_DIR",
	}
)

// goCaches are the directories of the go command's caches.
type goCaches struct {
	build   string
	modules string
}

// userEnvironment returns all environment variables of the simulated new user, except PATH.
func userEnvironment(home string, caches goCaches) ([]string, error) {
	env := []string{"HOME=" + home, "GOCACHE=" + caches.build, "GOMODCACHE=" + caches.modules}
	values, err := output("go", append([]string{"env"}, proxySettings...)...)
	if err != nil {
		return nil, err
	}
	for i, name := range proxySettings {
		env = append(env, name+"="+values[i])
	}
	for _, name := range networkVariables {
		if value, ok := os.LookupEnv(name); ok {
			env = append(env, name+"="+value)
		}
	}
	return env, nil
}

// cacheDir creates and returns Towtank's cache directory.
func cacheDir() (string, error) {
	dir := os.Getenv("TOWTANK_CACHE")
	switch {
	case dir != "":
	case os.Geteuid() == 0:
		dir = "/var/cache/towtank"
	default:
		userCache, err := os.UserCacheDir()
		if err != nil {
			return "", err
		}
		dir = filepath.Join(userCache, "towtank")
	}
	return dir, os.MkdirAll(dir, 0o755)
}

// findGoCaches returns the Go build and module caches that the simulated new user will use. These are normally the
// current user's own caches. However, other users cannot read the caches of root. For root, the function therefore
// creates the caches in the given directory, where .ci/run also keeps them.
func findGoCaches(cache string) (goCaches, error) {
	if os.Geteuid() != 0 {
		dirs, err := output("go", "env", "GOCACHE", "GOMODCACHE")
		if err != nil {
			return goCaches{}, err
		}
		return goCaches{build: dirs[0], modules: dirs[1]}, nil
	}
	caches := goCaches{build: filepath.Join(cache, "go-build"), modules: filepath.Join(cache, "go-mod")}
	return caches, errors.Join(os.MkdirAll(caches.build, 0o755), os.MkdirAll(caches.modules, 0o755))
}
