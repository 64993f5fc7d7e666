package authzcmd

import (
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/shared/complete"
)

// Command returns the "waypoint authz" command with all of its subcommands.
func Command() *cobra.Command {
	c := &cobra.Command{
		Use:   "authz",
		Short: "Check, test, lint and compare AuthorizationPolicies without a cluster",
		Long: `Evaluate Istio AuthorizationPolicies from files, without a cluster or a proxy.

The subcommands read YAML or JSON manifests from files, directories (recursively)
or standard input ("-"), including the output of "kubectl get -o yaml". The
check, explain and convert subcommands also accept an Envoy config_dump or the
output of "istioctl proxy-config listener -o json". With --cluster, check, explain,
lint, diff, ready, replay and suggest read the live cluster.

A decision covers every proxy that enforces a policy on the request path: the
waypoint, ztunnel, sidecar or gateway.`,
		Example: `  waypoint authz check -f policies/ --source cluster.local/ns/shop/sa/web --method POST --path /orders
  waypoint authz explain --cluster --for Service/shop/cart --path /
  istioctl proxy-config listener deploy/waypoint -o json | waypoint authz convert -f -`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
		PersistentPreRun: func(*cobra.Command, []string) {
			// The process catches these signals so that the proxy can drain.
			// These commands have nothing to drain, so let Ctrl-C stop a long
			// search immediately.
			signal.Reset(syscall.SIGINT, syscall.SIGTERM)
			reduceGCFrequency()
		},
	}
	for _, group := range []struct {
		title    string
		commands []*cobra.Command
	}{
		{"Evaluate a request", []*cobra.Command{checkCommand(), explainCommand()}},
		{"Review policies", []*cobra.Command{testCommand(), lintCommand(), diffCommand()}},
		{
			"Work with observed traffic",
			[]*cobra.Command{observeCommand(), suggestCommand(), replayCommand(), newEnforcementReadinessCommand()},
		},
		{"Migrate", []*cobra.Command{migrateCommand()}},
		{"Work with Envoy configuration", []*cobra.Command{convertCommand()}},
	} {
		c.AddGroup(&cobra.Group{ID: group.title, Title: group.title + ":"})
		for _, sub := range group.commands {
			sub.GroupID = group.title
			completeSharedFlags(sub)
			c.AddCommand(sub)
		}
	}
	return c
}

// completeSharedFlags registers value completion for the flags that several
// subcommands have in common.
func completeSharedFlags(c *cobra.Command) {
	for flag, values := range map[string][]string{
		"pods":               {"ambient", "sidecar"},
		"path-normalization": pathNormalizationModes,
		"scheme":             {"http", "https"},
		"method":             {"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"},
	} {
		if c.Flags().Lookup(flag) != nil {
			complete.FlagValues(c, flag, values...)
		}
	}
}

// softMemoryLimit is the heap size, in bytes, near which garbage collection
// becomes more frequent. It is chosen to fit a small CI runner.
const softMemoryLimit = 700 << 20

// reduceGCFrequency makes the garbage collector run less often than Go's
// default. Most allocations of a command stay live until it exits, and scanning
// them repeatedly took a third of the run time for a large directory. If GOGC
// or GOMEMLIMIT is set in the environment, reduceGCFrequency does nothing.
func reduceGCFrequency() {
	if os.Getenv("GOGC") == "" && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetGCPercent(400)
		debug.SetMemoryLimit(softMemoryLimit)
	}
}
