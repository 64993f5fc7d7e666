package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/rollout"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/top"
)

// This file prints or runs the plans of apply, canary and delete.

// A rolloutPlan holds the steps that act on a waypoint, and the notes about them.
type rolloutPlan struct {
	waypoint string
	steps    []rollout.KubectlStep
	notes    []string
}

// A planResult is the JSON output of apply, canary and delete.
type planResult struct {
	rollout.Effects
	Notes    []string `json:"notes,omitempty"`
	Commands []string `json:"commands"`
	// ToCommit lists the changes to objects that a tool such as Argo CD manages.
	ToCommit []rollout.ManifestChange `json:"toCommit,omitempty"`
	// Applied is true if the commands ran and the change stayed in place.
	Applied      bool   `json:"applied"`
	Verification string `json:"verification,omitempty"`
	Error        string `json:"error,omitempty"`
}

// describeSteps sets the commands and the changes to commit. If unmanaged is
// true, those include the objects that no tool is known to manage.
func (r *planResult) describeSteps(k kubectl.Command, steps []rollout.KubectlStep, unmanaged bool) {
	for i := range steps {
		r.Commands = append(r.Commands, steps[i].ShellCommand(k))
	}
	for _, change := range rollout.ManifestChanges(steps) {
		if unmanaged || change.ManagedBy != "" {
			r.ToCommit = append(r.ToCommit, change)
		}
	}
}

func printComments(out io.Writer, prefix string, lines []string) {
	for _, line := range lines {
		fmt.Fprintln(out, "# "+prefix+top.Printable(line))
	}
}

// printManifestChanges prints changes as comments, under a heading for each commit if
// they need more than one.
func printManifestChanges(out io.Writer, changes []rollout.ManifestChange) {
	for i, change := range changes {
		commits := changes[len(changes)-1].Commit
		if commits > 1 && i == 0 {
			fmt.Fprintf(out, "# commit 1 of %d:\n", commits)
		} else if commits > 1 && change.Commit != changes[i-1].Commit {
			fmt.Fprintf(out, "# commit %d of %d; in each cluster, deploy it only after commit %d has taken effect and the waypoints are ready:\n",
				change.Commit, commits, change.Commit-1)
		}
		printComments(out, "", []string{change.Advice()})
		printComments(out, "  ", strings.FieldsFunc(change.Patch, func(r rune) bool { return r == '\n' }))
	}
}

// checkSafety prints the unsafe effects and their fixes. It returns an error if there
// are any, unless --force is set.
func (f *rolloutFlags) checkSafety(out io.Writer, e *rollout.Effects) error {
	printComments(out, "unsafe: ", e.Unsafe)
	printComments(out, "to fix: ", e.Fixes)
	if len(e.Unsafe) > 0 && !f.force {
		return usageError{errors.New("this change may allow requests that are denied today, or break requests that succeed. " +
			"Nothing was changed. Use --force to continue anyway")}
	}
	return nil
}

// printRemarks prints the effects that stop no plan, and the notes.
func printRemarks(out io.Writer, e *rollout.Effects, notes []string) {
	printComments(out, "intended: ", e.Intended)
	printComments(out, "lost: ", e.Lost)
	printComments(out, "proxy: ", e.ProxyChanges)
	printComments(out, "not checked: ", e.NotChecked)
	printComments(out, "", notes)
}

// carryOut prints or runs p as the flags say. planErr is the reason why there is no plan.
func (f *rolloutFlags) carryOut(c *cobra.Command, state *rollout.Snapshot, p rolloutPlan, planErr error) error {
	switch {
	case state.ByCommits:
		return f.printNextCommit(c, state, p, planErr)
	case planErr != nil:
		return usageError{planErr}
	}
	return f.runSteps(c, state, p)
}

// runSteps prints the kubectl command of each rollout step, or runs the
// commands if --yes is set. If the steps would change which requests are
// allowed, it lists the changes and returns an error instead, unless --force is
// set.
func (f *rolloutFlags) runSteps(c *cobra.Command, state *rollout.Snapshot, p rolloutPlan) (err error) {
	out := c.OutOrStdout()
	log := c.ErrOrStderr()
	k := f.cluster.kubectlCommand()
	runs := f.runCommands && !f.dryRun

	global, steps := state.PlanForOtherClusters(p.waypoint, p.steps)
	restarts := rollout.RestartNotes(steps)
	notes := slices.Concat(restarts, p.notes)
	// After a change, this advice is part of the verification.
	if advice := state.OpenConnectionAdvice(p.waypoint, steps); advice != "" && !runs {
		notes = append(notes, advice)
	}
	result := planResult{Effects: state.Effects(k, p.waypoint, steps), Notes: notes, Commands: []string{}}
	global.AddTo(&result.Effects, f.otherClustersPrepared)
	result.describeSteps(k, steps, false)
	result.ToCommit = rollout.InSafeOrder(append(result.ToCommit, state.GatewaysToCommit(steps, result.ToCommit)...))
	if f.output == "json" {
		out = io.Discard
		defer func() {
			if err != nil {
				result.Error = err.Error()
			}
			err = cmp.Or(err, printJSON(c, result))
		}()
	}

	printComments(out, "plan: ", state.Summary(p.waypoint, steps))
	isStopped := len(result.Unsafe) > 0 && !f.force
	if risk := rollout.DescribeManagers(result.ToCommit); risk != "" && runs && !isStopped {
		printComments(out, "to do: ", []string{"commit the changes below, because " + risk})
	} else if risk != "" {
		printComments(out, "to do: ", []string{`use "-o yaml" to get the commits, because ` + risk})
	}
	if err := f.checkSafety(out, &result.Effects); err != nil {
		return err
	}
	printRemarks(out, &result.Effects, notes)

	switch {
	case len(steps) == 0:
		fmt.Fprintln(out, "Nothing to change.")
		return nil
	case f.dryRun:
		fmt.Fprintln(out, strings.Join(result.Commands, "\n"))
		fmt.Fprintln(log, "\nNothing was changed, because of --dry-run.")
		return nil
	case !runs:
		fmt.Fprintln(out, strings.Join(result.Commands, "\n"))
		fmt.Fprintln(log, "\nNothing was changed. Add --yes to run these commands.")
		return nil
	}

	printManifestChanges(out, result.ToCommit)
	if f.output == "json" { // the notes follow only after the change
		printComments(log, "", restarts)
	}
	// Otherwise, traffic could stay at a waypoint where it fails.
	ctx, stop := outliveTerminal(c.Context())
	defer stop()
	verdict, err := state.Run(ctx, k, p.waypoint, steps, f.verify, out, log)
	if _, isUndone := errors.AsType[*rollout.UndoneError](err); isUndone {
		return fmt.Errorf("%w\n%s", err, adviseCommits(result.ToCommit))
	}

	result.Verification = global.Qualify(verdict).String()
	result.Applied = err == nil
	if result.Verification != "" {
		fmt.Fprintln(out, top.Printable(result.Verification))
	}
	return err
}

// adviseCommits says how to make changes that a reconciler does not allow in the cluster.
func adviseCommits(changes []rollout.ManifestChange) string {
	advice := "Make the change by commits instead"
	for i, change := range changes {
		switch {
		case i == 0:
			advice += ": first " + change.Object
		case change.Commit == changes[i-1].Commit:
			advice += ", " + change.Object
		default:
			advice += "; in a later deployment, " + change.Object
		}
	}
	return advice + `. With "-o yaml" in place of --yes, this command prints each commit`
}
