package cli

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/cli/complete"
	"github.com/gowaypoint/gowaypoint/internal/cli/installation"
	"github.com/gowaypoint/gowaypoint/internal/cli/rollout"
)

// rolloutFlags holds the flags shared by the apply, canary, delete and status
// commands.
type rolloutFlags struct {
	namespace   string
	cluster     clusterFlags
	runCommands bool
	force       bool
	timeout     time.Duration
}

func (f *rolloutFlags) register(c *cobra.Command) *cobra.Command {
	c.Flags().StringVarP(&f.namespace, "namespace", "n", "", namespaceHelp)
	c.PreRun = func(c *cobra.Command, args []string) { f.cluster.resolveNamespace(c, strings.Join(args, "")) }
	f.cluster.register(c)
	return c
}

func (f *rolloutFlags) registerForMutatingCommand(c *cobra.Command) *cobra.Command {
	c.Flags().BoolVar(&f.runCommands, "yes", false, "run the kubectl commands instead of printing them")
	c.Flags().BoolVar(&f.force, "force", false, "continue even if the change leaves policies unenforced")
	c.Flags().DurationVar(&f.timeout, "timeout", rollout.DefaultTimeout, "how long to wait for a waypoint's pods to "+
		"become ready")
	return f.register(c)
}

// runSteps prints the kubectl command of each rollout step, or runs the
// commands if --yes is set. If the steps would leave an authorization policy
// unenforced, it lists the affected policies and returns an error instead,
// unless --force is set.
func (f *rolloutFlags) runSteps(
	c *cobra.Command, state *rollout.NamespaceSnapshot, steps []rollout.KubectlStep, notes ...string,
) error {
	out, k := c.OutOrStdout(), f.cluster.kubectlCommand()
	unenforced, err := state.FindPoliciesUnenforcedAfterSteps(steps)
	for _, l := range unenforced {
		fmt.Fprintln(out, "# this change would stop enforcing", l)
	}
	switch {
	case f.force:
	case err != nil:
		return usageError{fmt.Errorf("%w\nNothing was changed. Use --force to continue anyway", err)}
	case len(unenforced) > 0:
		return usageError{errors.New("this change would allow requests that are denied today. Nothing was changed. " +
			"Use --force to continue anyway")}
	}
	for _, n := range notes {
		fmt.Fprintln(out, "#", n)
	}
	if len(steps) == 0 {
		fmt.Fprintln(out, "Nothing to change.")
		return nil
	}
	if !f.runCommands {
		for i := range steps {
			fmt.Fprintln(out, steps[i].ShellCommand(k))
		}
		fmt.Fprintln(c.ErrOrStderr(), "\nNothing was changed. Add --yes to run these commands.")
		return nil
	}
	return rollout.RunKubectlSteps(c.Context(), k, steps, out, c.ErrOrStderr())
}

// fetchNamespaceSnapshot reads the namespace of the named waypoint. An empty
// revision selects the istiod that serves the namespace's waypoints.
func (f *rolloutFlags) fetchNamespaceSnapshot(
	ctx context.Context, gateway, revision string,
) (*rollout.NamespaceSnapshot, error) {
	if f.timeout <= 0 {
		return nil, usageError{fmt.Errorf("invalid --timeout %v: must be positive", f.timeout)}
	}
	state, err := rollout.ReadNamespace(ctx, f.cluster.kubectlCommand(),
		installation.Options{Namespace: f.namespace, Gateway: gateway, Revision: revision})
	if err == nil {
		state.PodWaitTimeout = f.timeout
	}
	return state, err
}

func applyCommand() *cobra.Command {
	f, o, canary := &rolloutFlags{}, rollout.DedicatedWaypointOptions{}, ""
	c := &cobra.Command{
		Use:   "apply --service-account NAME --image IMAGE",
		Short: "Deploy a waypoint for the workloads of one service account",
		Long: `Create a waypoint Gateway for one service account and label the account's
Services to use it. By default, the command only prints the kubectl commands.
Add --yes to run them. You need kubectl and admin access to the namespace.

The command moves traffic only after the waypoint's pods are ready and run the
requested image. If they do not start, it prints the reason and changes no label.

If the change would leave a policy unenforced, the command lists those policies
and stops, unless you pass --force.`,
		Example: `  waypoint apply --service-account cart -n shop --image registry.example/gowaypoint/waypoint:0.1.0
  waypoint apply --service-account cart -n shop --image registry.example/gowaypoint/waypoint:0.1.0 --yes
  waypoint status cart-waypoint -n shop`,
		Args: cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			if o.WorkloadServiceAccount == "" {
				return usageError{errors.New("--service-account is required: it selects the pods that will use the " +
					"waypoint")}
			}
			if !c.Flags().Changed("image") {
				return usageError{errors.New("--image is required: specify a gowaypoint image that the cluster can " +
					"pull (\"make image\" builds one), or --image= for Istio's default Envoy image")}
			}
			var err error
			if o.TrafficPercent, err = parsePercent(canary); err != nil {
				return usageError{err}
			}
			state, err := f.fetchNamespaceSnapshot(c.Context(), o.GatewayName(), o.IstiodRevision)
			if err != nil {
				return err
			}
			steps, notes, err := rollout.Apply(state, o)
			if err != nil {
				return usageError{err}
			}
			return f.runSteps(c, state, steps, notes...)
		},
	}
	c.Flags().StringVar(&o.WorkloadServiceAccount, "service-account", "",
		"service account whose pods will use the waypoint (required)")
	c.Flags().StringVar(&o.WaypointName, "name", "", "name of the Gateway (default: SERVICE-ACCOUNT-waypoint)")
	c.Flags().StringVar(&o.Image, "image", "", "container image for the waypoint (required; an empty value selects "+
		"Istio's Envoy image)")
	c.Flags().StringVar(&o.IstiodRevision, "revision", "",
		"istiod revision that deploys the waypoint (default: that of "+
			"the Services' current waypoint)")
	c.Flags().StringVar(&canary, "canary", "100%", "percentage of connections to send to the new waypoint; the rest "+
		"use the Services' current waypoint")
	c.Flags().StringVar(&o.TrafficType, "for", "service",
		"traffic that the waypoint handles: service, workload (sent to pod "+
			"IPs) or all")
	complete.FlagValues(c, "for", "service", "workload", "all")
	return f.registerForMutatingCommand(c)
}

func newCanaryCommand() *cobra.Command {
	f, o := &rolloutFlags{}, rollout.DedicatedWaypointOptions{}
	c := &cobra.Command{
		Use:   "canary PERCENT --service-account NAME",
		Short: "Shift a percentage of a service account's traffic to its waypoint",
		Long: `Set the percentage of connections sent to the waypoint created by "waypoint
apply". The remaining connections use the Services' previous waypoint. Use 100%
to complete the rollout, or 0% to roll back at any stage. Percentages in between
require Istio 1.31 or later. Traffic moves only to a waypoint with ready pods.

By default, the command only prints the kubectl commands. Add --yes to run them.
If the change would leave a policy unenforced, the command lists those policies
and stops, unless you pass --force.`,
		Example: `  waypoint apply --service-account cart -n shop --image registry.example/gowaypoint/waypoint:0.1.0 --canary 10% --yes
  waypoint canary 50% --service-account cart -n shop --yes`,
		Args: cobra.ExactArgs(1),
		RunE: func(c *cobra.Command, args []string) (err error) {
			if o.TrafficPercent, err = parsePercent(args[0]); err != nil {
				return usageError{err}
			}
			if o.WorkloadServiceAccount == "" {
				return usageError{errors.New("--service-account is required: it selects the traffic to shift")}
			}
			state, err := f.fetchNamespaceSnapshot(c.Context(), o.GatewayName(), "")
			if err != nil {
				return err
			}
			steps, notes, err := rollout.PlanCanaryTrafficShift(state, o)
			if err != nil {
				return usageError{err}
			}
			return f.runSteps(c, state, steps, notes...)
		},
	}
	c.Flags().StringVar(&o.WorkloadServiceAccount, "service-account", "", "service account whose traffic is shifted (required)")
	c.Flags().StringVar(&o.WaypointName, "name", "", "name of the Gateway (default: SERVICE-ACCOUNT-waypoint)")
	return f.registerForMutatingCommand(c)
}

// parsePercent parses an integer from 0 to 100 with an optional percent sign,
// such as "10" or "10%".
func parsePercent(s string) (int, error) {
	n, err := strconv.Atoi(strings.TrimSuffix(s, "%"))
	if err != nil || n < 0 || n > 100 {
		return 0, fmt.Errorf("invalid percentage %q: must be between 0%% and 100%%", s)
	}
	return n, nil
}

func deleteCommand() *cobra.Command {
	f := &rolloutFlags{}
	return f.registerForMutatingCommand(&cobra.Command{
		Use:   "delete GATEWAY",
		Short: "Delete a waypoint and remove the labels that refer to it",
		Long: `Remove every label that refers to the waypoint, wait for istiod to apply the
change, and then delete the Gateway. Services that used another waypoint before
"waypoint apply" return to it.

By default, the command only prints the kubectl commands. Add --yes to run them.
If the change would leave a policy unenforced, the command lists those policies
and stops, unless you pass --force.`,
		Example: "  waypoint delete cart-waypoint -n shop --yes",
		Args:    cobra.ExactArgs(1),
		RunE: func(c *cobra.Command, args []string) error {
			state, err := f.fetchNamespaceSnapshot(c.Context(), args[0], "")
			if err != nil {
				return err
			}
			steps, notes, err := rollout.DeleteSteps(c.Context(), f.cluster.kubectlCommand(), state, args[0])
			if err != nil {
				return usageError{err}
			}
			return f.runSteps(c, state, steps, notes...)
		},
	})
}
