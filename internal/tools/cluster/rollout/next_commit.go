package rollout

import (
	"context"
	"io"
	"slices"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// This file turns a plan into commits, for a repository that a tool deploys.
//
// A tool applies the objects of a commit in any order, and waits for nothing. Istio
// fails open while a label names a Gateway without an address, so a plan cannot be one
// commit. Instead, a commit ends wherever the plan waits for a waypoint or for istiod.
// The cluster then passes through the states that [Snapshot.Effects] has checked.
//
// Nothing records the progress. Once a commit is deployed, its steps have no effect on
// the cluster, so the next commit consists of the first steps that have one.

// A Commit is the next change to make in a repository.
type Commit struct {
	// Effects describes the whole plan, rather than only this commit.
	Effects
	// Left is the number of commits that the plan still needs, including this one. If
	// it is zero, the commit is empty.
	Left int
	// Purpose has sentences that say what the commit does.
	Purpose []string
	// Gateway is the whole manifest of the waypoint in YAML, whether or not it changes.
	// It is empty if the waypoint neither exists nor is planned.
	Gateway string
	// ChangesGateway is true if Gateway differs from the cluster's. Even if it does not,
	// it may differ from the repository's, which a sync would restore.
	ChangesGateway bool
	// RemovesGateway is true if the Gateway's manifest must be removed.
	RemovesGateway bool
	// IsFromChart is true if istiod does not deploy the waypoint. No command edits its
	// Gateway, whose manifest comes with the Deployment.
	IsFromChart bool
	// Edits lists the changes to other objects.
	Edits []ManifestChange
	// Commands lists what no manifest can do. They precede the commit's deployment.
	Commands []string
	// Notes has further remarks.
	Notes []string

	waits []KubectlStep
}

// Await waits until the cluster is ready for c, and writes its progress to log. It
// needs only read access.
func (c *Commit) Await(ctx context.Context, k kubectl.Command, log io.Writer) error {
	return RunKubectlSteps(ctx, k, c.waits, io.Discard, log)
}

// NextCommit returns the first commit that the cluster still needs in order to reach the
// result of steps. The steps act on the named waypoint, and must have been planned with
// sn.ByCommits.
func (sn *Snapshot) NextCommit(waypoint string, steps []KubectlStep) *Commit {
	c, admissions := sn.compareWithAdmissions(waypoint, steps)
	w := c.waypoint
	isDeleted := sn.hasGateway(w) && sn.objectsAfter(steps)[w.key()] == nil

	// Policies and the Gateway come first, because the labels rely on them.
	targets := slices.DeleteFunc(slices.Clone(steps), func(s KubectlStep) bool { return !s.editsTargets() })
	preparations := slices.Concat(c.uncommittedPolicies(steps), ManifestChanges(slices.Concat(admissions, targets)))
	gateway := sn.plannedGateway(w, steps)
	commit := &Commit{Gateway: sn.GatewayManifest(waypoint)}
	commit.IsFromChart = sn.hasGateway(w) && sn.findGateway(waypoint).isManualGateway()
	changesGateway := gateway != nil && encodeYAML(gateway) != commit.Gateway
	needsPreparation := changesGateway || len(preparations) > 0

	labels := c.uncommittedLabels(steps)
	stages, lastWaits := sn.splitIntoStages(w, steps)
	restart := sn.takeRestart(w, stages)
	commit.Effects = c.Effects
	commit.Left = len(stages) + countTrue(needsPreparation, len(labels) > 0, restart.isPending(), isDeleted)

	// A deleted Gateway must lose its protection in an earlier commit than its manifest.
	// The last commit of the labels can do that.
	allowsPruning := false
	if isDeleted {
		gateway = withPruning(sn.findGateway(waypoint).manifest(), true)
		allowsPruning = encodeYAML(gateway) != commit.Gateway
		commit.Left += countTrue(allowsPruning && len(stages) == 0)
	}

	switch {
	case needsPreparation:
		commit.Purpose = []string{"It prepares waypoint " + w.String() + ", and moves no traffic."}
		members := slices.Concat(sn.pinSteps(w, steps), sn.keepMembersSteps(w, steps))
		commit.Edits = slices.Concat(preparations, ManifestChanges(members))
		if changesGateway {
			commit.setGateway(gateway)
			commit.Notes = sn.adoptionNotes(w)
		}
	case len(labels) > 0:
		commit.Purpose = []string{"It records the waypoint labels that were changed only in the cluster."}
		commit.Edits = labels
	case restart.isPending() && restart.stage == 0:
		commit.waits = stages[0].waits
		commit.Purpose = []string{"It restarts waypoint " + w.String() + ", and moves no traffic."}
		commit.setGateway(sn.findGateway(waypoint).withRestartRecord(restart.services))
	case len(stages) > 0:
		commit.setStage(sn, w, steps, &stages[0])
		if restart.isPending() && restart.isRecorded {
			commit.setGateway(sn.findGateway(waypoint).withRestartRecord(nil))
		}
		if allowsPruning && len(stages) == 1 {
			commit.allowPruning(gateway)
		}
	case allowsPruning:
		commit.waits = lastWaits
		commit.allowPruning(gateway)
	case isDeleted:
		commit.waits = lastWaits
		commit.Purpose = []string{"It removes waypoint " + w.String() + ", which nothing uses."}
		commit.RemovesGateway = true
		commit.Edits = ManifestChanges(c.forgetWaypointSteps())
		commit.Notes = []string{"if your tool does not prune, run this after the deployment: " +
			sn.kubectl.CommandLine(sn.findGateway(waypoint).command("delete")...)}
	default:
		commit.waits = lastWaits
	}
	return commit
}

func countTrue(conditions ...bool) (n int) {
	for _, holds := range conditions {
		if holds {
			n++
		}
	}
	return n
}

func (c *Commit) setGateway(manifest jsonObject) {
	c.Gateway = encodeYAML(manifest)
	c.ChangesGateway = true
}

func (c *Commit) allowPruning(gateway jsonObject) {
	c.setGateway(gateway)
	c.Purpose = append(c.Purpose, "It lets your tool prune the Gateway once its manifest is gone.")
}

// setStage makes c the commit of next, which is a part of steps.
func (c *Commit) setStage(sn *Snapshot, w waypointRef, steps []KubectlStep, next *stage) {
	c.waits = next.waits
	c.Edits = ManifestChanges(next.edits)
	for i := range next.commands {
		c.Commands = append(c.Commands, next.commands[i].ShellCommand(sn.kubectl))
	}

	for _, move := range sn.describeMoves(w, next.edits) {
		c.Purpose = append(c.Purpose, "It moves "+move+".")
	}
	switch {
	case len(c.Purpose) > 0:
		if advice := sn.OpenConnectionAdvice(w.name, next.edits); advice != "" {
			c.Notes = append(c.Notes, advice)
		}
	case len(sn.describeMoves(w, steps)) > 0:
		c.Purpose = []string{"It configures the receiving waypoint as a canary with weight 0, and moves no traffic."}
	default:
		c.Purpose = []string{"It sets the final labels, and moves no traffic."}
	}
}

// A stage is a run of edits that a plan makes without waiting.
type stage struct {
	waits    []KubectlStep // must pass before the edits are made
	edits    []KubectlStep
	commands []KubectlStep // change something that has no manifest
}

// splitIntoStages returns the stages in which steps change labels, and the waits that
// follow the last one. It leaves out the edits that have no effect, and those of
// policies and of the waypoint w.
func (sn *Snapshot) splitIntoStages(w waypointRef, steps []KubectlStep) (stages []stage, lastWaits []KubectlStep) {
	state := sn.objects()
	live := map[string]*kubeObject{} // a later step's target has the labels of earlier steps
	var next stage
	hasEdits := false
	endStage := func() {
		if hasEdits {
			stages = append(stages, next)
			next = stage{}
			hasEdits = false
		}
	}

	for _, step := range steps {
		switch {
		case step.pauseDuration > 0:
			// Before Istio had canaries, a handover has no effect that would need a commit.
			if !sn.istio.OlderThan(firstCanaryRelease) {
				endStage()
			}
			continue
		case step.restart != nil:
			next.commands = append(next.commands, step)
			continue
		case step.patch == nil:
			if !hasEdits {
				next.waits = append(next.waits, step)
			}
			continue
		}

		key := objectKey(step.patch.kind, step.patch.namespace, step.patch.name)
		if key == w.key() && step.patch.mergePatch == nil {
			break // what follows waits for the deletion
		}
		if key == w.key() || step.editsTargets() {
			continue
		}
		if step.target != nil && live[key] == nil {
			live[key] = step.target
			state[key] = step.target.decode() // the state lacks the owners of pods
		}
		edited := mergePatch(state[key], step.patch.mergePatch)
		if len(diffObjects(state[key], edited)) == 0 {
			continue
		}

		state[key] = edited
		hasEdits = true
		if step.target == nil || step.target.raw == nil || step.target.isGatewayService() {
			next.commands = append(next.commands, step)
		} else {
			step.target = live[key]
			next.edits = append(next.edits, step)
		}
	}
	endStage()
	return stages, next.waits
}

// editsTargets reports whether s edits the targets of a policy or an extension.
func (s *KubectlStep) editsTargets() bool {
	return s.patch != nil && lookupPath(s.patch.mergePatch, "spec", "targetRefs") != nil
}
