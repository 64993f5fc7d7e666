package authzcmd

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/complete"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/migrate"
)

func migrateCommand() *cobra.Command {
	var in inputFlags
	var waypoint, directory, output string
	c := &cobra.Command{
		Use:   "migrate <path>…",
		Short: "Convert a namespace's policies from sidecars to a waypoint",
		Long: `Convert the AuthorizationPolicies and RequestAuthentications that sidecars enforce
in one namespace. Each becomes a resource for the waypoint and, where needed, an L4
policy for ztunnel that protects the pods from direct access.

The command writes the new manifests to a directory. It then lists every decision
that changes, everything that it could not convert, and the steps to run in order.
It does not change your files or contact a cluster. The input must contain the
namespace's Services, and should contain its workloads. Unless its MeshConfig
states the trust domain, pass --trust-domain.

Exit codes: 0 if no decision changes, 1 if there is something to review, 2 on an
error.`,
		Example: "  waypoint authz migrate mesh/ -n shop --trust-domain cluster.local",
		RunE: func(cmd *cobra.Command, args []string) error {
			directory = cmp.Or(directory, in.namespace+"-migration")
			in.addFileArgs(args)
			if _, err := os.Stat(directory); err == nil && isUnderAnyRoot(directory, in.files) {
				return fmt.Errorf("the output directory %s is part of the input; delete the directory or choose another with --output-dir", directory)
			}
			plan, differences, err := planVariants(cmd, &in, waypoint)
			if err != nil {
				return err
			}
			if err := writeMigrationFiles(directory, plan.Files); err != nil {
				return err
			}
			steps := migrationSteps(plan, directory)
			if output == "json" {
				err = writeJSON(cmd, map[string]any{
					"differences":     append([]migrate.DecisionDifference{}, differences...),
					"limitations":     append([]string{}, plan.Limitations...),
					"steps":           steps,
					"assumesSidecars": plan.AssumesSidecars,
				})
			} else {
				writeMigration(cmd.OutOrStdout(), plan, differences, steps)
			}
			if err == nil && len(differences)+len(plan.Limitations) > 0 {
				return exitStatus(exitDenied)
			}
			return err
		},
	}
	in.register(c)
	c.Flags().Lookup(
		"namespace").Usage = "namespace to migrate, and the namespace for resources that do not specify one"
	c.Flags().StringVar(&waypoint, "waypoint", "waypoint",
		"name of the waypoint's Gateway, which is generated unless the input has it")
	c.Flags().StringVar(&directory, "output-dir", "", `directory for the new manifests (default "NAMESPACE-migration")`)
	c.Flags().StringVarP(&output, "output", "o", "text", "output format: text or json")
	complete.FlagValues(c, "output", "text", "json")
	return c
}

// isUnderAnyRoot reports whether path is one of the roots or lies below one.
func isUnderAnyRoot(path string, roots []string) bool {
	for _, root := range roots {
		from, err1 := filepath.Abs(root)
		to, err2 := filepath.Abs(path)
		if rel, err := filepath.Rel(from, to); errors.Join(err, err1, err2) == nil && filepath.IsLocal(rel) {
			return true
		}
	}
	return false
}

// planVariants plans the migration for each overlay that has the namespace. It
// returns an error if their results differ.
func planVariants(
	cmd *cobra.Command, in *inputFlags, waypoint string,
) (plan *migrate.Plan, differences []migrate.DecisionDifference, err error) {
	all, err := in.loadOverlays(cmd)
	if err = cmp.Or(err, in.checkExcludes()); err != nil {
		return nil, nil, err
	}
	all = preferVariants(all, func(s *manifest.Set) bool { return s.HasKind("Service", in.namespace) })
	for i, v := range all {
		p, err := planMigration(v.Set, in, waypoint)
		if err != nil {
			return nil, nil, inVariant(all, i, err)
		}
		d, err := p.FindChangedAuthzDecisions()
		if err != nil {
			return nil, nil, inVariant(all, i, err)
		}
		if i > 0 && (!reflect.DeepEqual(p.Steps, plan.Steps) || len(p.Limitations) != len(plan.Limitations) ||
			fmt.Sprint(d) != fmt.Sprint(differences)) {
			return nil, nil, chooseVariantError(all)
		}
		plan = p
		differences = d
	}
	return plan, differences, nil
}

func planMigration(set *manifest.Set, in *inputFlags, waypoint string) (*migrate.Plan, error) {
	if err := checkNoRelevantFilesSkipped(set, in.namespace); err != nil {
		return nil, err
	}
	if !set.HasKind("Service", in.namespace) {
		return nil, fmt.Errorf(
			"the input has no Service in namespace %s; add the Services, or choose a namespace with -n", in.namespace)
	}
	var invalid []error
	for i := range set.Policies {
		invalid = append(invalid, set.Policies[i].Validate(0))
	}
	if err := errors.Join(invalid...); err != nil {
		return nil, set.LocateErrors(err)
	}
	return migrate.New(set, in.namespace, waypoint)
}

// checkNoRelevantFilesSkipped returns an error if input that could not be read
// might hold a policy, a Service or a workload of the given namespaces.
func checkNoRelevantFilesSkipped(set *manifest.Set, namespaces ...string) error {
	skipped := listUnevaluatedManifestFiles(set)
	for i := range skipped {
		skipped[i].MayAffectResult = slices.ContainsFunc(namespaces, func(namespace string) bool {
			return set.MayAffectNamespace(&skipped[i].Skipped, namespace)
		})
	}
	if skipped.anyRelevant() {
		return fmt.Errorf("the result depends on skipped input: %s; pass the rendered manifests instead, or leave the input out with --exclude",
			skipped.relevantNames())
	}
	for _, namespace := range namespaces {
		if err := set.InvalidObjectIn(namespace); err != nil {
			return fmt.Errorf("an invalid resource was skipped: %w", err)
		}
	}
	return nil
}

// writeMigrationFiles writes the generated manifests to directory. It writes
// nothing and returns an error if a file already exists with different
// contents, because the user may have edited it.
func writeMigrationFiles(directory string, files []migrate.StepManifestFile) error {
	for _, f := range files {
		path := filepath.Join(directory, f.Name)
		old, err := os.ReadFile(path)
		if err == nil && !bytes.Equal(old, f.YAML) {
			return fmt.Errorf("%s already exists; delete it or choose another directory with --output-dir", path)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	err := os.MkdirAll(directory, 0o755)
	for _, f := range files {
		if err == nil {
			err = os.WriteFile(filepath.Join(directory, f.Name), f.YAML, 0o644)
		}
	}
	return err
}

// A migrationStep is one step of a migration: a description and the commands
// that perform it.
type migrationStep struct {
	Description string   `json:"description"`
	Commands    []string `json:"commands"`
}

// migrationSteps returns the commands for the steps of plan.
func migrationSteps(plan *migrate.Plan, directory string) (steps []migrationStep) {
	namespace := plan.Namespace
	add := func(description string, commands ...string) {
		steps = append(steps, migrationStep{description, commands})
	}
	for i, step := range plan.Steps {
		switch step.Action {
		case migrate.Apply:
			steps = append(steps, applyStep(plan, step.File, directory))
		case migrate.UseWaypoint:
			args := append([]string{"label", "-n", namespace, "--overwrite", "service"}, plan.Services...)
			add("Send the Services' traffic through the waypoint, including that of ingress gateways.",
				kubectl(append(args, mesh.LabelUseWaypoint+"="+plan.Waypoint, mesh.LabelIngressUseWaypoint+"=true")...))
		case migrate.OptOut:
			var commands []string
			for _, o := range step.Objects {
				commands = append(commands, optOutCommand(o))
			}
			add("Keep the pods that have no sidecar out of the mesh, with the label istio.io/dataplane-mode: none.",
				commands...)
		case migrate.Restart:
			add("Move the pods to ambient mode. Also remove any sidecar.istio.io/inject or istio.io/rev label from their templates.",
				kubectl("label", "--overwrite", "namespace", namespace, "istio.io/dataplane-mode=ambient",
					"istio-injection-", "istio.io/rev-"),
				kubectl("rollout", "restart", "-n", namespace, "deployment,statefulset,daemonset"))
		case migrate.Delete:
			args := []string{"delete", "-n", namespace}
			for _, o := range step.Objects {
				args = append(args, strings.ToLower(o.Kind)+".security.istio.io/"+o.Name)
			}
			description := "Delete the old DENY and CUSTOM policies, which the new ones replace."
			if i == len(plan.Steps)-1 {
				description = "When no pod has a sidecar any more, delete the old resources."
			}
			add(description, kubectl(args...))
		}
	}
	return steps
}

func kubectl(args ...string) string {
	for i, arg := range args {
		args[i] = query.ShellQuote(arg)
	}
	return "kubectl " + strings.Join(args, " ")
}

func applyStep(plan *migrate.Plan, f migrate.StepManifestFile, directory string) migrationStep {
	step := migrationStep{Commands: []string{kubectl("apply", "-f",
		filepath.ToSlash(filepath.Join(directory, f.Name)))}}
	switch {
	case f.Kind == migrate.WaypointFile:
		step.Description = "Create the waypoint and the policies that it will enforce."
		step.Commands = append(step.Commands,
			kubectl("wait", "-n", plan.Namespace, "--for=condition=Programmed",
				"gateway.gateway.networking.k8s.io/"+plan.Waypoint),
			kubectl("rollout", "status", "-n", plan.Namespace, "deployment/"+plan.Waypoint))
	case f.Kind == migrate.DenyDirectAccessFile:
		step.Description = "Deny direct connections that could bypass an HTTP rule. " +
			"This also denies callers that still have sidecars, so run the next steps immediately."
	case len(plan.Services) > 0:
		step.Description = "Allow the waypoint (" + plan.WaypointIdentity + ") to connect to the pods."
	default:
		step.Description = "Create the policies that ztunnel will enforce."
	}
	return step
}

// optOutCommand returns the command that keeps the pods of a workload out of
// ambient mode.
func optOutCommand(o istio.Object) string {
	patch := `{"spec":{"template":{"metadata":{"labels":{"istio.io/dataplane-mode":"none"}}}}}`
	switch o.Kind {
	case "Pod":
		return kubectl("label", "-n", o.Namespace, "pod", o.Name, "istio.io/dataplane-mode=none")
	case "Job": // Its template is immutable.
		return kubectl("label", "-n", o.Namespace, "pod", "-l", "job-name="+o.Name, "istio.io/dataplane-mode=none")
	case "CronJob":
		patch = `{"spec":{"jobTemplate":` + patch + `}}`
	}
	return kubectl("patch", "-n", o.Namespace, strings.ToLower(o.Kind), o.Name, "-p", patch)
}

func writeMigration(
	w io.Writer, plan *migrate.Plan, differences []migrate.DecisionDifference, steps []migrationStep,
) {
	if plan.AssumesSidecars {
		fmt.Fprintf(w, "Assuming that namespace %s has sidecars; the input has no injection label for it.\n\n",
			plan.Namespace)
	}
	switch {
	case len(differences) > 0:
		fmt.Fprintln(w, "Decisions that change:")
	case len(plan.Limitations) > 0:
		fmt.Fprintln(w, "No changed decision was found, but the following can change decisions.")
	default:
		fmt.Fprintln(w, "No decision changes.")
	}
	for _, d := range differences {
		if d.Summary != "" {
			fmt.Fprintf(w, "  %s (calls to the pods' own addresses)\n    %s\n", d.DestinationName, d.Summary)
			continue
		}
		kind := "HTTP"
		if d.TCP {
			kind = "TCP"
		}
		if strings.HasPrefix(d.DestinationName, "Workload/") || strings.HasPrefix(d.DestinationName, "Pod/") {
			kind += " to the pods' own addresses"
		}
		if d.AfterStep > 0 {
			kind += fmt.Sprintf(", temporarily after step %d", d.AfterStep)
		}
		fmt.Fprintf(w, "  %s (%s)\n", d.DestinationName, kind)
		for _, change := range d.Changes {
			fmt.Fprintf(w, "    %s\n", change)
		}
		if d.ChangeListIsIncomplete {
			fmt.Fprintln(w, "    The policies are too large to compare completely, so more decisions may change.")
		}
	}
	if len(plan.Limitations) > 0 {
		fmt.Fprintln(w, "\nNot converted:")
	}
	for _, text := range plan.Limitations {
		fmt.Fprintf(w, "  %s\n", text)
	}
	fmt.Fprintln(w, "\nRun these steps in order:")
	for i, step := range steps {
		fmt.Fprintf(w, "  %d. %s\n", i+1, step.Description)
		for _, command := range step.Commands {
			fmt.Fprintf(w, "     %s\n", command)
		}
	}
}
