package bootstrap

import (
	"fmt"
	"strconv"
	"strings"
)

// Flags holds the command line of "proxy waypoint". The flags have
// pilot-agent's names and defaults.
type Flags struct {
	Role string // always "waypoint"
	// Domain is --domain, the last part of the node ID:
	// <namespace>.svc.<cluster domain>.
	Domain         string
	MeshConfigFile string // --meshConfig, default ./etc/istio/config/mesh
	ServiceCluster string // --nodeClusterName, default istio-proxy
	Concurrency    int    // --concurrency; 0 uses ProxyConfig or the CPU limit
	// ProxyLogLevel is --proxyLogLevel, which defaults to warning. It may
	// contain scope:level items.
	ProxyLogLevel          string
	ProxyComponentLogLevel string // --proxyComponentLogLevel; may be empty
	LogOutputLevel         string // --log_output_level, as scope:level items
	LogAsJSON              bool   // --log_as_json
	OutlierLogPath         string // --outlierLogPath
}

// ParseFlags parses the arguments that follow the program name, with or without
// a leading "proxy". Unknown flags are reported and skipped. pilot-agent also
// skips them, because charts may pass flags that only newer versions support.
func ParseFlags(args []string) (Flags, []SettingReport, error) {
	f := Flags{
		MeshConfigFile: "./etc/istio/config/mesh",
		ServiceCluster: defaultServiceCluster,
		ProxyLogLevel:  "warning",
	}
	var rep settingReportList
	texts := map[string]*string{
		"domain":                 &f.Domain,
		"meshConfig":             &f.MeshConfigFile,
		"serviceCluster":         &f.ServiceCluster,
		"proxyLogLevel":          &f.ProxyLogLevel,
		"proxyComponentLogLevel": &f.ProxyComponentLogLevel,
		"log_output_level":       &f.LogOutputLevel,
		"outlierLogPath":         &f.OutlierLogPath,
	}
	if len(args) > 0 && args[0] == "proxy" {
		args = args[1:]
	}
	for len(args) > 0 {
		arg := args[0]
		args = args[1:]
		if !strings.HasPrefix(arg, "-") {
			if f.Role != "" {
				return f, nil, fmt.Errorf("unexpected argument %q after role %q", arg, f.Role)
			}
			f.Role = arg
			continue
		}
		name, value, inline := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		takesNext := !inline && len(args) > 0 && !strings.HasPrefix(args[0], "-")
		target, known := texts[name]
		switch {
		case known, name == "concurrency":
			if !inline {
				if len(args) == 0 {
					return f, nil, fmt.Errorf("flag --%s requires a value", name)
				}
				value = args[0]
				args = args[1:]
			}
			if known {
				*target = value
			} else if n, err := strconv.Atoi(value); err != nil || n < 0 {
				return f, nil, fmt.Errorf(
					"invalid flag --concurrency=%q: must be a number of threads, or 0 for the default", value)
			} else {
				f.Concurrency = n
			}
		case name == "log_as_json", name == "profiling":
			on, err := true, error(nil)
			if inline {
				if on, err = strconv.ParseBool(value); err != nil {
					return f, nil, fmt.Errorf("invalid flag --%s=%q: must be true or false", name, value)
				}
			}
			if name == "log_as_json" {
				f.LogAsJSON = on
			} else if !on {
				rep.add(false, "flag --profiling", value,
					"profiling is always enabled on the admin port, which only listens on loopback")
			}
		default:
			if takesNext {
				value = args[0]
				args = args[1:]
			}
			rep.add(false, "flag --"+name, value, "this flag has no effect in gowaypoint")
		}
	}
	if f.Role != "waypoint" {
		return f, nil, fmt.Errorf(
			"role %q is not supported: gowaypoint can only run as a waypoint; start it with `proxy waypoint`", f.Role)
	}
	return f, rep, nil
}
