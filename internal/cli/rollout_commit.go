package cli

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/rollout"
)

// This file prints the output of "-o yaml". Standard error has only comments and merge
// patches, so that it can be pasted, or read as YAML.

// printNextCommit prints the next commit of p. planErr is the reason why there is no plan.
func (f *rolloutFlags) printNextCommit(c *cobra.Command, state *rollout.Snapshot, p rolloutPlan, planErr error) error {
	// Users redirect the output to the Gateway's file, which the shell has emptied by now.
	// After an error, that file must still have the Gateway, and no part of the commit.
	gateway := state.GatewayManifest(p.waypoint)
	defer func() {
		fmt.Fprint(c.OutOrStdout(), gateway)
		f.printedGateway = gateway != ""
	}()
	if f.runCommands {
		return usageError{errors.New(`--yes cannot be combined with "-o yaml", which changes nothing`)}
	}
	if planErr != nil {
		return usageError{planErr}
	}

	log := c.ErrOrStderr()
	global, steps := state.PlanForOtherClusters(p.waypoint, p.steps)
	commit := state.NextCommit(p.waypoint, steps)
	global.AddTo(&commit.Effects, f.otherClustersPrepared)
	printComments(log, "plan: ", state.Summary(p.waypoint, steps))
	if err := f.checkSafety(log, &commit.Effects); err != nil {
		return err
	}
	if err := commit.Await(c.Context(), f.cluster.kubectlCommand(), commentWriter{log}); err != nil {
		return err
	}

	gateway = commit.Gateway
	printCommit(log, commit, slices.Concat(commit.Notes, rollout.RestartNotes(steps), p.notes))
	return nil
}

// explainEmptyOutput makes c extend an error under "-o yaml" if it has printed no Gateway,
// for example because it cannot read the cluster. A commit of the emptied file would remove
// the Gateway from every cluster that is created later.
func (f *rolloutFlags) explainEmptyOutput(c *cobra.Command) *cobra.Command {
	run := c.RunE
	c.RunE = func(c *cobra.Command, args []string) error {
		err := run(c, args)
		if err != nil && f.output == "yaml" && !f.printedGateway {
			return fmt.Errorf("%w\nStandard output is empty. If you have redirected it to a manifest, restore that file", err)
		}
		return err
	}
	return c
}

// printCommit prints everything about commit but its Gateway.
func printCommit(log io.Writer, commit *rollout.Commit, notes []string) {
	say := func(lines ...string) { printComments(log, "", lines) }
	switch commit.Left {
	case 0:
		printRemarks(log, &commit.Effects, notes)
		say("Nothing is left to commit.")
		// The command sees only the cluster, which --yes may have changed.
		if commit.Gateway == "" {
			say("If you have deleted the Gateway with --yes, commit the changes that it listed.")
		} else if !commit.IsFromChart {
			say("Commit the Gateway on standard output if your manifest differs, as it can after --yes.")
		}
		return
	case 1:
		say("This is the last commit.")
	default:
		say(fmt.Sprintf("This is the next of %d commits. Deploy and promote each one separately.", commit.Left))
	}
	say(commit.Purpose...)
	printRemarks(log, &commit.Effects, notes)

	switch {
	case commit.RemovesGateway:
		say("Remove the Gateway's manifest. Standard output still has it.")
	case commit.ChangesGateway, commit.Gateway != "" && !commit.IsFromChart:
		say("Commit the Gateway on standard output.")
	}
	for _, edit := range commit.Edits {
		fmt.Fprintln(log, "---")
		say("Merge this into the manifest of " + edit.Object + ". A list replaces yours, and null removes a field.")
		fmt.Fprint(log, edit.Patch)
	}
	printComments(log, "No manifest can do this, so run it before the deployment: ", commit.Commands)
	say("Deploy the commit, and run this command again.")
}

// A commentWriter writes whole lines as comments.
type commentWriter struct{ out io.Writer }

func (w commentWriter) Write(text []byte) (int, error) {
	printComments(w.out, "", strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' }))
	return len(text), nil
}
