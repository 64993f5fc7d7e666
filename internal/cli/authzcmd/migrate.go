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
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/migrate"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/cli/complete"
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
namespace's Services, and should contain its workloads.

Exit codes: 0 if no decision changes, 1 if there is something to review, 2 on an
error.`,
		Example: "  waypoint authz migrate mesh/ -n shop",
		RunE: func(cmd *cobra.Command, args []string) error {
			if output != "text" && output != "json" {
				return fmt.Errorf("invalid --output %q: must be text or json", output)
			}
			directory = cmp.Or(directory, in.namespace+"-migration")
			in.addFileArgs(args)
			if _, err := os.Stat(directory); err == nil && isUnderAnyRoot(directory, in.files) {
				return fmt.Errorf("the output directory %s is part of the input; delete the directory or choose "+
					"another with --output-dir", directory)
			}
			plan, err := planMigration(cmd, &in, waypoint)
			if err != nil {
				return err
			}
			differences, err := plan.FindChangedAuthzDecisions()
			if err != nil {
				return err
			}
			if err := writeMigrationFiles(directory, plan.Files); err != nil {
				return err
			}
			steps := migrationSteps(plan, directory)
			if output == "json" {
				err = writeJSON(cmd, map[string]any{
					"differences": append([]migrate.DecisionDifference{}, differences...),
					"limitations": append([]string{}, plan.Limitations...), "steps": steps,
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

func planMigration(cmd *cobra.Command, in *inputFlags, waypoint string) (*migrate.SidecarToWaypointPlan, error) {
	set, err := in.loadManifestsAndCheckExcludes(cmd)
	if err != nil {
		return nil, err
	}
	if err := checkNoRelevantFilesSkipped(set); err != nil {
		return nil, err
	}
	if !set.NamespaceHasObjectOfKind("Service", in.namespace) {
		return nil, fmt.Errorf(
			"the input has no Service in namespace %s; add the Services, or choose a namespace with -n", in.namespace)
	}
	var invalid []error
	for i := range set.Policies {
		invalid = append(invalid, set.Policies[i].Validate(0))
	}
	if err := errors.Join(invalid...); err != nil {
		return nil, set.AddSourceLocationsToErrors(err)
	}
	return migrate.New(set, in.namespace, waypoint)
}

// checkNoRelevantFilesSkipped returns an error if some manifests could not be
// fully loaded and might contain a policy or a Service. Examples are unrendered
// templates, invalid resources and unbuilt kustomizations. It would be unsafe
// to plan a migration from incomplete manifests.
func checkNoRelevantFilesSkipped(set *manifest.Set) error {
	switch {
	case listUnevaluatedManifestFiles(set).anyMayAffectResult():
		return fmt.Errorf("the result depends on skipped input: %s; pass the rendered manifests instead",
			listUnevaluatedManifestFiles(set).joinRelevantFileNames())
	case len(set.InvalidObjects) > 0:
		return fmt.Errorf("an invalid resource was skipped: %w", set.InvalidObjects[0])
	case len(set.UnbuiltKustomizations) > 0:
		return fmt.Errorf("%s was read without its kustomization; pass the output of kubectl kustomize instead",
			set.UnbuiltKustomizations[0])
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

// migrationSteps returns the steps that carry out a migration from sidecars to
// a waypoint. They are ordered so that a request that the sidecars deny is
// never allowed during the migration.
func migrationSteps(plan *migrate.SidecarToWaypointPlan, directory string) (steps []migrationStep) {
	kubectl := func(args ...string) string {
		for i, arg := range args {
			args[i] = query.ShellQuote(arg)
		}
		return "kubectl " + strings.Join(args, " ")
	}
	add := func(description string, commands ...string) {
		steps = append(steps, migrationStep{description, commands})
	}
	namespace := plan.Namespace
	for _, f := range plan.Files {
		apply := kubectl("apply", "-f", filepath.ToSlash(filepath.Join(directory, f.Name)))
		switch f.Kind {
		case migrate.WaypointFile:
			add("Create the waypoint and the policies that it will enforce.", apply,
				kubectl("wait", "-n", namespace, "--for=condition=Programmed", "gateway/"+plan.Waypoint),
				kubectl("rollout", "status", "-n", namespace, "deployment/"+plan.Waypoint))
		case migrate.ZtunnelFile:
			add("Allow the waypoint ("+plan.WaypointIdentity+") to connect to the pods.", apply)
		case migrate.DenyDirectAccessFile:
			add("Deny direct connections that could bypass an HTTP rule. This also denies callers that still have "+
				"sidecars, so run the next steps immediately.", apply)
		}
	}
	if len(plan.Services) > 0 {
		args := append([]string{"label", "-n", namespace, "--overwrite", "service"}, plan.Services...)
		add("Send the Services' traffic through the waypoint.",
			kubectl(append(args, "istio.io/use-waypoint="+plan.Waypoint)...))
	}
	add("Move the pods to ambient mode. Also remove any sidecar.istio.io/inject or istio.io/rev label from "+
		"their templates.",
		kubectl("label", "--overwrite", "namespace", namespace, "istio.io/dataplane-mode=ambient", "istio-injection-",
			"istio.io/rev-"),
		kubectl("rollout", "restart", "-n", namespace, "deployment,statefulset,daemonset"))
	if len(plan.ReplacedResources) > 0 {
		args := []string{"delete", "-n", namespace}
		for _, o := range plan.ReplacedResources {
			args = append(args, strings.ToLower(o.Kind)+".security.istio.io/"+o.Name)
		}
		add("When no pod has a sidecar any more, delete the old resources.", kubectl(args...))
	}
	return steps
}

func writeMigration(
	w io.Writer, plan *migrate.SidecarToWaypointPlan, differences []migrate.DecisionDifference, steps []migrationStep,
) {
	if len(differences) == 0 {
		fmt.Fprintln(w, "No decision changes.")
	} else {
		fmt.Fprintln(w, "Decisions that change:")
	}
	for _, d := range differences {
		kind := "HTTP"
		if d.TCP {
			kind = "TCP"
		}
		if strings.HasPrefix(d.DestinationName, "Workload/") || strings.HasPrefix(d.DestinationName, "Pod/") {
			kind += " to the pods' own addresses"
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
