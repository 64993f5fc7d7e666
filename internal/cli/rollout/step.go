package rollout

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
)

// Step is a call of kubectl.
type Step struct {
	Args  []string
	Stdin string // a manifest
	// Until has the call repeated until its output says something; nil takes it once.
	Until *OutputCondition
	// change is what the step does to the mesh.
	change *objectChange
	// ready, if set, replaces the call when the step is run, so that the command
	// can report progress and why a pod fails.
	readiness *readinessCondition
	// delay, if set, makes the step a pause instead of a call.
	delay time.Duration
}

func pauseStep(d time.Duration) Step {
	return Step{Args: []string{"sleep", fmt.Sprint(d.Seconds())}, delay: d}
}

// Until is what the output of a step has to have in the end, or no longer to have.
type OutputCondition struct {
	Substring string
	Absent    bool
}

func (u *OutputCondition) isMet(output string) bool {
	return strings.Contains(output, u.Substring) != u.Absent
}

// change is a merge patch of an object, which makes it if it is not there; without a patch, the object goes.
type objectChange struct {
	kind, namespace, name string
	patch                 jsonObject
}

type jsonObject = map[string]any

// Line is the step for a shell.
func (s *Step) ShellCommand(k kubectl.Command) string {
	line := k.CommandLine(s.Args...)
	switch {
	case s.delay > 0:
		return strings.Join(s.Args, " ")
	case s.readiness != nil:
		for _, args := range slices.Backward(s.readiness.scriptPrelude()) {
			line = k.CommandLine(args...) + "\n" + line
		}
	case s.Until != nil && s.Until.Absent:
		return "while " + line + " | grep -qF " + query.ShellQuote(s.Until.Substring) + "; do sleep 1; done"
	case s.Until != nil:
		return "until " + line + " | grep -qF " + query.ShellQuote(s.Until.Substring) + "; do sleep 1; done"
	case s.Stdin != "":
		line += " <<'EOF'\n" + strings.TrimSpace(s.Stdin) + "\nEOF"
	}
	return line
}

// patience is how long istiod may take to report a change in a status.
const istiodTimeout = 2 * time.Minute

// Run executes the steps in order and stops at the first failure, because later
// steps rely on earlier ones. It writes kubectl's output to out and progress
// messages to log.
func Run(ctx context.Context, k kubectl.Command, steps []Step, out, log io.Writer) error {
	for i := range steps {
		var err error
		switch s := &steps[i]; {
		case s.readiness != nil:
			read := func(ctx context.Context) (*waypointWorkload, error) {
				return readWorkload(ctx, k, s.readiness.waypoint)
			}
			// All such waits come before the first change to a Service or a pod.
			if err = s.readiness.await(ctx, read, log); err != nil {
				err = fmt.Errorf("%w\nNo label was changed, so no traffic was moved", err)
			}
		case s.delay > 0:
			select {
			case <-ctx.Done():
				err = ctx.Err()
			case <-time.After(s.delay):
			}
		case s.Until != nil:
			err = s.pollUntilMet(ctx, k)
		default:
			var output []byte
			output, err = k.Run(ctx, s.Stdin, s.Args...)
			fmt.Fprint(out, string(output))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *Step) pollUntilMet(ctx context.Context, k kubectl.Command) error {
	ctx, cancel := context.WithTimeout(ctx, istiodTimeout)
	defer cancel()
	last := ""
	for {
		b, err := k.Run(ctx, "", s.Args...)
		switch {
		case ctx.Err() != nil:
			return fmt.Errorf("timed out after %v waiting for istiod to apply the change: %s returned %q",
				istiodTimeout, k.CommandLine(s.Args...), last)
		case err != nil:
			return err
		}
		if last = string(b); s.Until.isMet(last) {
			return nil
		}
		select {
		case <-ctx.Done():
		case <-time.After(300 * time.Millisecond):
		}
	}
}

// relabel changes labels of an object at once. nil takes one away.
func labelStep(o *kubeObject, labels jsonObject) Step {
	return metadataStep("label", "labels", o, labels)
}

// annotate does the same with annotations.
func annotateStep(o *kubeObject, annotations jsonObject) Step {
	return metadataStep("annotate", "annotations", o, annotations)
}

func metadataStep(verb, field string, o *kubeObject, values jsonObject) Step {
	args := []string{verb, kubectlResourceType(o), o.Metadata.Name}
	if o.Kind != "Namespace" {
		args = append(args, "-n", o.Metadata.Namespace)
	}
	args = append(args, "--overwrite")
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if values[name] == nil {
			args = append(args, name+"-")
		} else {
			args = append(args, fmt.Sprintf("%s=%v", name, values[name]))
		}
	}
	return Step{
		Args: args, change: &objectChange{
			o.Kind, o.Metadata.Namespace, o.Metadata.Name, jsonObject{"metadata": jsonObject{field: values}},
		},
	}
}

// patched changes more of an object.
func patchStep(o *kubeObject, patch jsonObject) Step {
	b, _ := json.Marshal(patch) // texts alone
	return Step{
		Args: []string{
			"patch", kubectlResourceType(o), o.Metadata.Name, "-n", o.Metadata.Namespace, "--type", "merge",
			"-p", string(b),
		},
		change: &objectChange{o.Kind, o.Metadata.Namespace, o.Metadata.Name, patch},
	}
}

// typeOf is what kubectl calls a kind, without doubt which one is meant.
func kubectlResourceType(o *kubeObject) string {
	group, _, ok := strings.Cut(o.APIVersion, "/")
	kind := strings.ToLower(o.Kind)
	if !ok || group == "apps" || group == "batch" {
		return kind
	}
	return kind + "." + group
}

// programmed waits until istiod has made a waypoint: whoever is sent to one that is not there goes around it, to the pods.
func awaitProgrammedStep(p waypointRef) Step {
	return Step{
		Args: []string{
			"wait", "-n", p.namespace, "--for=condition=Programmed", "gateway.gateway.networking.k8s.io/" + p.name,
			"--timeout=" + istiodTimeout.String(),
		},
	}
}

// bound waits until istiod has followed the labels of a Service: to a waypoint, or away from one.
func awaitBindingStep(o *kubeObject, to waypointRef, unbound bool) Step {
	return Step{
		Args: []string{
			"get", kubectlResourceType(o), o.Metadata.Name, "-n", o.Metadata.Namespace, "-o",
			`jsonpath={.status.conditions[?(@.type=="istio.io/WaypointBound")].message}.`,
		},
		// istiod says "Successfully attached to waypoint shop/cart", perhaps with ". " and more behind it.
		Until: &OutputCondition{Substring: "attached to waypoint " + to.String() + ".", Absent: unbound},
	}
}
