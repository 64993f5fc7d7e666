package authzcmd

import (
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"

	"github.com/spf13/cobra"
)

// Command is waypoint authz.
func Command() *cobra.Command {
	c := &cobra.Command{
		Use:   "authz",
		Short: "Check, explain, test and compare AuthorizationPolicy without a cluster",
		Long: `Decide what Istio's AuthorizationPolicy objects do with a request, and say why, from files alone: no cluster, no proxy.

Every verb reads the same input (-f, repeatable; but for test and diff -f may be left out): YAML or JSON files, directories with their subdirectories, "-" for standard
input, kubectl get -o yaml lists, and for check, explain and convert also Envoy's config_dump and
istioctl proxy-config listener -o json.

A verdict is that of the whole way to a Service, a ServiceEntry or a Gateway: waypoint, ztunnel, sidecar or gateway, whoever enforces a policy.`,
		Example: `  waypoint authz check -f policies/ --source cluster.local/ns/shop/sa/web --method POST --path /orders
  kubectl get authorizationpolicies,services,gateways,namespaces -A -o yaml | waypoint authz explain -f - --for Service/shop/cart --path /
  istioctl proxy-config listener deploy/waypoint -o json | waypoint authz convert -f -`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
		PersistentPreRun: func(*cobra.Command, []string) {
			// The proxy drains on a signal. Here nothing is lost: Ctrl-C ends a long search at once.
			signal.Reset(syscall.SIGINT, syscall.SIGTERM)
			collectSeldom(700 << 20)
		},
	}
	c.AddCommand(checkCommand(), explainCommand(), convertCommand(), testCommand(), diffCommand(), lintCommand(), replayCommand(), suggestCommand())
	return c
}

// collectSeldom has garbage collected less often than Go does by default: most of what a command makes it needs to its end, and going through it again and
// again took a third of the time for a big folder. Near the limit, which is below what a small runner has, it is collected as usual. A GOGC or GOMEMLIMIT
// of the environment wins.
func collectSeldom(limit int64) {
	if os.Getenv("GOGC") == "" && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetGCPercent(400)
		debug.SetMemoryLimit(limit)
	}
}
