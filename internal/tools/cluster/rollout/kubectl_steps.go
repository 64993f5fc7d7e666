package rollout

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

// A KubectlStep is one kubectl invocation, or a pause, in a rollout plan.
type KubectlStep struct {
	Args          []string
	StdinManifest string
	// RepeatUntil, if not nil, repeats the invocation until its output meets
	// the condition. Otherwise the invocation runs once.
	RepeatUntil *ExpectedKubectlOutput
	// patch describes the step's effect on the cluster. It is nil for a step
	// that only waits.
	patch *objectPatch
	// target is the object that the step edits or deletes, if it exists already.
	target *kubeObject
	// keepsOwners is true if the edit must not change the target's field managers.
	keepsOwners bool
	// podPatches describes the effect on the pods of a changed template, and
	// undo reverts that change. movedPod is then one of those pods, as it is today.
	podPatches []objectPatch
	undo       *KubectlStep
	movedPod   *kubeObject
	// restart is set if the step does nothing but replace a waypoint's pods.
	restart *restart
	// awaitedReadiness, if set, replaces the kubectl invocation when the step
	// is run, so that the command can report progress and the reason why a pod
	// fails.
	awaitedReadiness *readinessCheck
	// programmed is the waypoint, if any, that istiod has programmed once the step ends.
	programmed waypointRef
	// pauseDuration, if set, makes the step a pause instead of a kubectl
	// invocation.
	pauseDuration time.Duration
}

func sleepStep(d time.Duration) KubectlStep {
	return KubectlStep{Args: []string{"sleep", fmt.Sprint(d.Seconds())}, pauseDuration: d}
}

// An ExpectedKubectlOutput is a condition on the output of a kubectl command.
// The output must contain Substring, or must not contain it if MustNotContain
// is true.
type ExpectedKubectlOutput struct {
	Substring      string
	MustNotContain bool
	// Timeout limits the wait, and Awaited describes it in the error. The
	// defaults are for istiod.
	Timeout time.Duration
	Awaited string
}

// An objectPatch describes the effect of a rollout step on one
// Kubernetes object, as a JSON merge patch. The object is created if it does
// not exist. A nil patch deletes the object.
type objectPatch struct {
	kind, namespace, name string
	mergePatch            jsonObject
}

// ShellCommand returns the step as shell commands that a user can run.
func (s *KubectlStep) ShellCommand(k kubectl.Command) string {
	line := k.CommandLine(s.Args...)
	switch {
	case s.pauseDuration > 0:
		return strings.Join(s.Args, " ")
	case s.awaitedReadiness != nil:
		return s.awaitedReadiness.imageWaitCommands(k) + line
	case s.RepeatUntil != nil && s.RepeatUntil.MustNotContain:
		return "while " + line + " | grep -qF " + query.ShellQuote(s.RepeatUntil.Substring) + "; do sleep 1; done"
	case s.RepeatUntil != nil:
		return "until " + line + " | grep -qF " + query.ShellQuote(s.RepeatUntil.Substring) + "; do sleep 1; done"
	case s.keepsOwners:
		return k.KeepOwners(line, s.target.Metadata.ManagedFields, s.target.kubectlArgs()...)
	case s.unownedEdit() != nil:
		return s.unownedEdit().shellCommand(k)
	case s.StdinManifest != "":
		line += " <<'EOF'\n" + strings.TrimSpace(s.StdinManifest) + "\nEOF"
	}
	return line
}

// istiodTimeout is how long to wait for istiod to reflect a change in a
// resource's status.
const istiodTimeout = 2 * time.Minute

// RunKubectlSteps executes the steps in order and stops at the first failure,
// because later steps rely on earlier ones. It writes kubectl's output to out
// and progress messages to log.
func RunKubectlSteps(ctx context.Context, k kubectl.Command, steps []KubectlStep, out, log io.Writer) error {
	return runSteps(ctx, k, steps, nil, out, log)
}

// runSteps is like [RunKubectlSteps], but adds the edits to a log, and stops with an
// [UndoneError] if one of them is undone.
func runSteps(ctx context.Context, k kubectl.Command, steps []KubectlStep, edits *editLog, out, log io.Writer) error {
	// Readiness waits precede the first change to a Service or a pod, except for
	// the wait after a restart.
	outcome := "No label was changed, so no traffic was moved"
	for i := range steps {
		s := &steps[i]
		if s.restart != nil {
			outcome = `No traffic was moved, because the canary has weight 0: run the command again, or "waypoint canary 0%" to remove its label`
		}

		run := func(ctx context.Context) error { return s.run(ctx, k, out, log) }
		var err error
		if s.patch == nil {
			err = edits.during(ctx, run)
		} else {
			err = run(ctx)
		}
		// The next edits rely on those that have had time to take effect.
		if err == nil && (s.pauseDuration > 0 || s.awaitedReadiness != nil) {
			err = edits.check(ctx)
		}

		_, isUndone := errors.AsType[*UndoneError](err)
		if err != nil && !isUndone && (s.awaitedReadiness != nil || s.restart != nil) {
			return fmt.Errorf("%w\n%s", err, outcome)
		}
		if err != nil {
			return err
		}
		edits.add(s)
	}
	return nil
}

func (s *KubectlStep) run(ctx context.Context, k kubectl.Command, out, log io.Writer) (err error) {
	var output []byte
	switch {
	case s.awaitedReadiness != nil:
		read := func(ctx context.Context) (*waypointWorkload, error) {
			return readWaypointWorkload(ctx, k, s.awaitedReadiness.waypoint)
		}
		err = s.awaitedReadiness.pollUntilMet(ctx, read, log)
	case s.pauseDuration > 0:
		err = sleep(ctx, s.pauseDuration)
	case s.RepeatUntil != nil:
		err = s.pollUntilMet(ctx, k)
	case s.unownedEdit() != nil:
		output, err = s.unownedEdit().run(ctx, k, log)
	default:
		output, err = k.Run(ctx, s.StdinManifest, s.Args...)
	}
	fmt.Fprint(out, string(output))
	return err
}

func (s *KubectlStep) pollUntilMet(ctx context.Context, k kubectl.Command) error {
	timeout := cmp.Or(s.RepeatUntil.Timeout, istiodTimeout)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	last := ""
	for {
		b, err := k.Run(ctx, "", s.Args...)
		switch {
		case ctx.Err() != nil:
			return fmt.Errorf("timed out after %v waiting for %s: %s returned %q", timeout,
				cmp.Or(s.RepeatUntil.Awaited, "istiod to apply the change"), k.CommandLine(s.Args...), last)
		case err != nil:
			return err
		}
		last = string(b)
		if strings.Contains(last, s.RepeatUntil.Substring) != s.RepeatUntil.MustNotContain {
			return nil
		}
		_ = sleep(ctx, 300*time.Millisecond) // the next call reports a timeout
	}
}

// labelStep returns a step that sets the given labels on o in one
// update. A nil value removes the label.
func labelStep(o *kubeObject, labels jsonObject) KubectlStep {
	return metadataStep("label", "labels", o, labels)
}

// annotateStep returns a step that sets the given annotations on o in
// one update. A nil value removes the annotation.
func annotateStep(o *kubeObject, annotations jsonObject) KubectlStep {
	return metadataStep("annotate", "annotations", o, annotations)
}

func metadataStep(verb, field string, o *kubeObject, values jsonObject) KubectlStep {
	args := o.command(verb, "--overwrite")
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if values[name] == nil {
			args = append(args, name+"-")
		} else {
			args = append(args, fmt.Sprintf("%s=%v", name, values[name]))
		}
	}
	step := patchStep(o, jsonObject{"metadata": jsonObject{field: values}})
	step.Args = args
	return step
}

// patchStep returns a step that applies a JSON merge patch to o.
func patchStep(o *kubeObject, patch jsonObject) KubectlStep {
	return KubectlStep{
		Args:   o.command("patch", "--type", "merge", "-p", encodeJSON(patch)),
		patch:  &objectPatch{o.Kind, o.Metadata.Namespace, o.Metadata.Name, patch},
		target: o,
	}
}

// kubectlArgs returns the arguments that select o. The resource type has its API
// group if it could be ambiguous without it.
func (o *kubeObject) kubectlArgs() []string {
	resource := strings.ToLower(o.Kind)
	if group, _, ok := strings.Cut(o.APIVersion, "/"); ok && group != "apps" && group != "batch" {
		resource += "." + group
	}
	if o.Kind == "Namespace" {
		return []string{resource, o.Metadata.Name}
	}
	return []string{resource, o.Metadata.Name, "-n", o.Metadata.Namespace}
}

// command returns the arguments of a kubectl command for o.
func (o *kubeObject) command(verb string, args ...string) []string {
	return slices.Concat([]string{verb}, o.kubectlArgs(), args)
}

// waitProgrammedStep returns a step that waits until istiod has programmed the
// waypoint r. Traffic that is directed to a waypoint that does not exist
// bypasses it and goes straight to the pods.
func waitProgrammedStep(r waypointRef) KubectlStep {
	step := waitGatewayStep(r, "condition=Programmed", istiodTimeout)
	step.programmed = r
	return step
}

func waitGatewayStep(r waypointRef, condition string, timeout time.Duration) KubectlStep {
	return KubectlStep{Args: r.waitArgs("gateway.gateway.networking.k8s.io", condition, timeout)}
}

// waitArgs returns the arguments that wait for the resource with the name of r.
func (r waypointRef) waitArgs(resource, condition string, timeout time.Duration) []string {
	return []string{"wait", "-n", r.namespace, "--for=" + condition, resource + "/" + r.name, "--timeout=" + timeout.String()}
}

// waitBindingStep returns a step that waits until istiod reports that the
// Service o is bound to the given waypoint. If unbound is true, the step waits
// until the Service is no longer bound to it.
func waitBindingStep(o *kubeObject, to waypointRef, unbound bool) KubectlStep {
	return KubectlStep{
		Args: o.command("get", "-o", `jsonpath={.status.conditions[?(@.type=="istio.io/WaypointBound")].message}.`),
		// istiod's message is "Successfully attached to waypoint shop/cart",
		// possibly followed by ". " and more text.
		RepeatUntil: &ExpectedKubectlOutput{Substring: "attached to waypoint " + to.String() + ".", MustNotContain: unbound},
	}
}
