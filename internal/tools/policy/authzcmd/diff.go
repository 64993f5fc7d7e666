package authzcmd

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/witness"
	"github.com/gowaypoint/gowaypoint/internal/shared/complete"
)

// diffFlags holds the flags of "waypoint authz diff". Package policydiff explains its stages.
type diffFlags struct {
	inputFlags
	targetFlags
	pathNormalization string
	dataplane         string
	maxRequests       int
	outputFormat      string
}

func diffCommand() *cobra.Command {
	var df diffFlags
	c := &cobra.Command{
		Use:   "diff <old> <new>",
		Short: "Find requests whose decision changes between two sets of policies",
		Long: `Find requests whose decision changes between two sets of policies.

A solver either proves that no decision changes, or finds requests for which one
does. Requests that change for the same reason are reported once, with an example,
a command that reproduces it, and each added or removed value of a policy or route
that has this effect. Newly allowed requests are listed first. If the rule that
allows them does not limit their method, path or client, the report says so.

With --cluster, the old set is the live cluster, and the new set is the cluster
after the arguments are applied by the tool that installed each object, such as
kubectl or Helm. Nothing is applied.

Where the solver is not enough, as for a header from a claim, the command also
tries sample requests. It marks such a result as sampled, because it can miss changes.

A proof covers the policies' decisions for requests to the same name and port. The
result is incomplete if a port, selector, Gateway or route may lead around a denial,
if a setting changes that a policy depends on, or if an edit may open a path that
only gowaypoint denies, as a return to Envoy does. Other changed settings are
listed, and do not affect the exit code.

The report prints a value for --disregard beside each edit that it cannot compare.
After you have reviewed the edit, pass that value to accept it.

Exit codes: 0 if no change is found, 1 if a change is found, 2 if the new input is
invalid, a change that concerns the mesh could not be compared, or the search
stopped at its limit.`,
		Example: `  waypoint authz diff policies.old/ policies/
  waypoint authz diff --cluster policies/
  git show main:policies.yaml | waypoint authz diff - policies.yaml --for Service/shop/cart`,
		Args: func(_ *cobra.Command, args []string) error {
			if df.cluster.enabled && len(args)+len(df.files) == 0 {
				return errors.New("expected the files or directories to compare with the cluster")
			}
			if !df.cluster.enabled && len(args) != 2 {
				return errors.New("expected two arguments: the old and the new policies, each a file or directory")
			}
			return nil
		},
		RunE: df.run,
	}
	df.inputFlags.register(c)
	df.cluster.register(c)
	if err := c.Flags().MarkHidden("filename"); err != nil { // the two arguments are the input
		panic(err)
	}
	df.targetFlags.register(c)
	c.Flags().StringVar(&df.pathNormalization, "path-normalization", "", pathNormalizationHelp)
	c.Flags().StringVar(&df.dataplane, "pods", "", dataplaneHelp)
	c.Flags().IntVar(&df.maxRequests, "limit", witness.DefaultMaxRequests,
		"maximum number of sample requests per target; a multiple of the default also lets the solver search longer")
	c.Flags().StringVarP(&df.outputFormat, "output", "o", "text", "output format: text, json or markdown (for a pull request comment)")
	c.Flags().Lookup("disregard").Usage = "accept an edit that cannot be compared, by the edit:ID that the report prints; " +
		"or assume that an object that is not evaluated has no effect, as KIND/NAMESPACE/NAME"
	c.Flags().Lookup("for").Usage = "compare only this target, as KIND/NAMESPACE/NAME, such as Service/shop/cart (default: all targets)"
	complete.FlagValues(c, "output", "text", "json", "markdown")
	return c
}

func (df *diffFlags) run(cmd *cobra.Command, args []string) error {
	switch {
	case df.maxRequests < 1:
		return fmt.Errorf("invalid --limit %d: must be at least 1", df.maxRequests)
	case len(df.files) > 0 && !df.cluster.enabled:
		return errors.New("diff does not accept -f; pass the inputs as arguments: diff <old> <new>")
	}
	if err := df.parseIstioVersion(); err != nil {
		return err
	}
	podMode, err := parsePodMode(df.dataplane)
	if err != nil {
		return err
	}
	input, err := df.loadInputs(cmd, args)
	if err != nil {
		return err
	}
	options, err := df.options(podMode)
	if err != nil {
		return err
	}
	reports, err := policydiff.Diff(input.Pair, options)
	if empty, ok := errors.AsType[*policydiff.NoPoliciesError](err); ok {
		return noPoliciesError(empty.Manifests, "diff")
	}
	if err != nil {
		return err
	}
	noteUnusedEditIDs(cmd.ErrOrStderr(), options.AcceptedEdits, reports)
	if len(reports) > 1 && df.outputFormat == "json" {
		return errors.New("the results differ between the input's overlays or environments; -o json requires you to choose one with --variant")
	}
	worst := policydiff.StatusUnchanged
	for _, report := range reports {
		printer := diffPrinter{DiffReport: report, flags: df, input: &input, disregarded: options.Disregard}
		if err := printer.write(cmd.OutOrStdout()); err != nil {
			return err
		}
		worst = max(worst, report.Status())
	}
	switch worst {
	case policydiff.StatusChanged:
		return exitStatus(exitDenied)
	case policydiff.StatusIncomplete:
		return exitStatus(exitError)
	}
	return nil
}

// options translates the flags. It needs the loaded input, because a cluster shows its release.
func (df *diffFlags) options(podMode istio.Mode) (policydiff.DiffOptions, error) {
	version, anyPatch := df.cluster.release(df.cmd)
	o := policydiff.DiffOptions{
		IsPatchRelease: !anyPatch,
		Variant:        df.overlayName,
		FromCluster:    df.cluster.enabled,
		CountCoverage:  df.outputFormat == "json",
		MaxRequests:    df.maxRequests,
	}
	o.TargetOptions = df.TargetOptions
	o.Version = version
	o.TrustDomains = df.trustDomains
	o.Namespace = df.namespace
	o.DefaultPodMode = podMode
	o.Disregard = nil
	for _, value := range df.Disregard {
		if strings.HasPrefix(value, policydiff.EditIDPrefix) {
			o.AcceptedEdits = append(o.AcceptedEdits, value)
		} else {
			o.Disregard = append(o.Disregard, value)
		}
	}
	if df.pathNormalization == "" {
		return o, nil
	}
	normalization, err := normalizationOptions(nil, df.pathNormalization)
	o.PathNormalization = &normalization
	return o, err
}

// noteUnusedEditIDs names those of ids that accept no edit in reports.
func noteUnusedEditIDs(w io.Writer, ids []string, reports []*policydiff.DiffReport) {
	unused := slices.Clone(ids)
	for _, report := range reports {
		for _, e := range report.Edits {
			unused = slices.DeleteFunc(unused, func(id string) bool { return id == e.ID })
		}
	}
	for _, id := range unused {
		fmt.Fprintf(w, "note: the disregarded value %q matches no edit; the edit may have changed since it was reviewed\n", id)
	}
}
