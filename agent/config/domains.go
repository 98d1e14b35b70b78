package config

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/util/validation"
)

// The default values of Config.Resolvers and Config.MinDomainTTL, which configure policy rules with domain names.
const (
	DefaultResolver     = "kube-system/kube-dns"
	DefaultMinDomainTTL = time.Minute
)

const (
	maxMinDomainTTL                        = 7 * 24 * time.Hour
	defaultDomainReplies, maxDomainReplies = 5000, 50_000
)

// DomainReplies returns how many DNS replies the agent processes per second for one Pod. That is
// DomainRepliesPerSecond, or the default if the field is 0.
func (c *Config) DomainReplies() int { return cmp.Or(c.DomainRepliesPerSecond, defaultDomainReplies) }

// TrustedResolvers returns the DNS servers whose replies are trusted for policy rules with domain names. These are
// Resolvers, or DefaultResolver if the field is empty.
func (c *Config) TrustedResolvers() []string {
	if len(c.Resolvers) == 0 {
		return []string{DefaultResolver}
	}
	return c.Resolvers
}

// ShortestDomainTTL returns the minimum time for which an address from a DNS reply stays allowed. That is MinDomainTTL,
// or DefaultMinDomainTTL if the field is 0.
func (c *Config) ShortestDomainTTL() time.Duration {
	return cmp.Or(c.MinDomainTTL, DefaultMinDomainTTL)
}

func (c *Config) validateDomains() error {
	for _, r := range c.Resolvers {
		a, err := netip.ParseAddr(r)
		namespace, name, _ := strings.Cut(r, "/")
		isService := len(validation.IsDNS1123Label(namespace))+len(validation.IsDNS1123Label(name)) == 0
		isAddress := err == nil && a.Zone() == "" && !a.Is4In6()
		if !isService && !isAddress {
			return fmt.Errorf("config: resolvers %q: allowed are an IP address, or a Service as namespace/name", r)
		}
	}
	if ttl := c.ShortestDomainTTL(); ttl < time.Second || ttl > maxMinDomainTTL {
		return fmt.Errorf("config: minDomainTTL %s: allowed are 1s to %.0fh", ttl, maxMinDomainTTL.Hours())
	}
	if n := c.DomainReplies(); n < 1 || n > maxDomainReplies {
		return fmt.Errorf("config: domainRepliesPerSecond %d: allowed are 1 to %d", n, maxDomainReplies)
	}
	return nil
}
