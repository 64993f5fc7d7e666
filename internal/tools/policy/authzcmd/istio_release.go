package authzcmd

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// A releaseFlag holds --istio, which selects the Istio release to emulate.
type releaseFlag struct {
	istioVersion string
	cmd          *cobra.Command // notes go to this command's stderr
}

func (rf *releaseFlag) register(cmd *cobra.Command) {
	rf.cmd = cmd
	cmd.Flags().StringVar(&rf.istioVersion, "istio", "",
		"Istio release of the mesh, as 1.MINOR.PATCH, or 1.MINOR for all of its patches (default: that of the cluster, or else the newest known minor version)")
}

// parse returns the release in --istio. It prints a note if that is newer than all
// known releases.
func (rf *releaseFlag) parse() (istio.Version, error) {
	v, err := istio.ParseVersion(rf.istioVersion)
	if err != nil {
		return 0, fmt.Errorf("--istio: %w", err)
	}
	if known, ok := istio.EffectiveVersion(rf.istioVersion); ok {
		fmt.Fprintf(rf.cmd.ErrOrStderr(), "note: istiod %s is newer than the supported versions; treating it as %s\n",
			rf.istioVersion, known)
	}
	return v, nil
}

// release returns the Istio release to emulate, and whether its patch number is open.
func (ci *clusterInput) release(cmd *cobra.Command) (v istio.Version, anyPatch bool) {
	name := ci.releaseName(cmd)
	// The command has checked its flag. A cluster may run a build without a number.
	v, _ = istio.ParseVersion(name)
	return v, !istio.NamesPatch(name)
}

// releaseName returns the version in --istio, if cmd has that flag, or else that of the
// cluster. The cluster also supplies the patch number for a minor version in the flag.
func (ci *clusterInput) releaseName(cmd *cobra.Command) string {
	var name string
	if flag := cmd.Flags().Lookup("istio"); flag != nil {
		name = flag.Value.String()
	}
	if ci.mesh != nil && (name == "" || isMinorVersionOf(name, ci.mesh.Version)) {
		name = ci.mesh.Version
	}
	return name
}

// isMinorVersionOf reports whether name is the minor version of release, without a patch number.
func isMinorVersionOf(name, release string) bool {
	named, _ := istio.MinorVersion(name)
	actual, isKnown := istio.MinorVersion(release)
	return isKnown && named == actual && !istio.NamesPatch(name)
}
