package balancer

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"towtank/lib/spelling"
)

// Spec is a user's description of a cloud load balancer, such as "aws-nlb,interval=5s". It has a preset with a
// provider's defaults, and optional overrides. The health check also depends on the Service, so [Spec.For] combines a
// Spec and a Service into a Balancer.
type Spec struct {
	preset *preset
	// own has the health check settings that the user has overridden. A zero field is not overridden.
	own Check
	// failsOpen is the user's override of Balancer.FailsOpen, or nil to use the preset's value.
	failsOpen *bool
}

// These limit the values of a check, from a user or from an annotation.
const (
	minInterval  = 10 * time.Millisecond
	maxInterval  = 10 * time.Minute
	maxThreshold = 100
)

const specKeys = "interval=D, timeout=D, unhealthy=N, healthy=N, port=10256, fail-open=true|false"

// ParseSpec parses PRESET[,KEY=VALUE…], such as "aws-nlb,interval=5s".
func ParseSpec(text string) (Spec, error) {
	words := strings.Split(text, ",")
	i := slices.Index(Names(), words[0])
	if i < 0 {
		hint := spelling.Hint(words[0], Names())
		return Spec{}, fmt.Errorf("found %q, allowed: %s%s", words[0], strings.Join(Names(), ", "), hint)
	}
	s := Spec{preset: &presets[i]}
	seen := map[string]bool{}
	for _, word := range words[1:] {
		key, value, _ := strings.Cut(word, "=")
		if seen[key] {
			return Spec{}, fmt.Errorf("%s is given twice", key)
		}
		seen[key] = true
		if err := s.set(key, value); err != nil {
			return Spec{}, fmt.Errorf("%s: %w", key, err)
		}
	}
	if s.preset.name == custom && (s.own.Interval == 0 || s.own.Unhealthy == 0 || s.own.Healthy == 0) {
		return Spec{}, errors.New("custom needs its timing, as in custom,interval=5s,unhealthy=3,healthy=2")
	}
	return s, nil
}

func (s *Spec) set(key, value string) (err error) {
	switch key {
	case "interval":
		s.own.Interval, err = parseDuration(value)
	case "timeout":
		s.own.Timeout, err = parseDuration(value)
	case "unhealthy":
		s.own.Unhealthy, err = parseNumber(value, maxThreshold)
	case "healthy":
		s.own.Healthy, err = parseNumber(value, maxThreshold)
	case "port":
		if value != strconv.Itoa(ProxyPort) {
			return fmt.Errorf("found %q, allowed: %d, the health port of kube-proxy and the agent", value, ProxyPort)
		}
		s.own.Port = ProxyPort
	case "fail-open":
		if value != "true" && value != "false" {
			return fmt.Errorf("found %q, allowed: true, false", value)
		}
		s.failsOpen = new(value == "true")
	default:
		return errors.New("unknown key, allowed: " + specKeys)
	}
	return err
}

func parseDuration(text string) (time.Duration, error) {
	d, err := time.ParseDuration(text)
	if err != nil || d < minInterval || d > maxInterval {
		return 0, fmt.Errorf("found %q, allowed: a duration as 5s, from %s to %s", text, minInterval, maxInterval)
	}
	return d, nil
}

// parseNumber parses a decimal number from 1 to limit.
func parseNumber(text string, limit int) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > limit {
		return 0, fmt.Errorf("found %q, allowed: 1 to %d", text, limit)
	}
	return n, nil
}
