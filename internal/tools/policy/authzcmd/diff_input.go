package authzcmd

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
)

// A diffInput holds the two loaded inputs of "waypoint authz diff".
type diffInput struct {
	policydiff.Pair[policydiff.Input]
	undeployed  []string // the files that were left out of the new input
	assumptions []string // about what is deployed
}

// A fileInput is a file or directory, which may have to be loaded more than once.
type fileInput struct {
	policydiff.Input
	undeployed  []string // see [manifest.Undeployed]
	omitInvalid bool
}

func (in *fileInput) version() manifest.Version { return in.Version(in.Variants[0].Set) }

func (df *diffFlags) loadInputs(cmd *cobra.Command, args []string) (diffInput, error) {
	df.manifestCache = manifest.NewParseCache() // the two inputs are mostly the same
	defer func() { df.manifestCache = nil }()   // the cache is large
	df.quiet = true
	load := df.loadFiles
	if df.cluster.enabled {
		load = df.loadCluster
	}
	input, err := load(cmd, args)
	if err != nil {
		return input, err
	}
	return input, df.checkExcludes()
}

// loadFiles loads the two arguments.
func (df *diffFlags) loadFiles(cmd *cobra.Command, args []string) (out diffInput, err error) {
	before := &fileInput{Input: policydiff.Input{Name: args[0]}, omitInvalid: true}
	after := &fileInput{Input: policydiff.Input{Name: args[1]}}
	inputs := []*fileInput{before, after}
	if _, err := os.Stat(after.Name); err != nil { // report that before the other one is walked
		slices.Reverse(inputs)
	}
	for _, in := range inputs {
		if err := df.loadFileInput(cmd, in); err != nil {
			return out, err
		}
	}
	// What one version no longer deploys may have deployed more.
	for again := true; again; {
		again = false
		for _, step := range []struct{ own, other *fileInput }{{before, after}, {after, before}} {
			assumption := step.own.leaveOutUndeployed(step.other)
			if assumption == "" {
				continue
			}
			again = true
			out.assumptions = append(out.assumptions, assumption)
			if err := df.loadFileInput(cmd, step.own); err != nil {
				return out, err
			}
		}
	}
	for _, e := range before.Variants[0].OmittedErrors {
		out.assumptions = append(out.assumptions, "the old version has an error, and that part is taken to be not deployed: "+e.Error())
	}
	if df.verbose {
		df.printInputWarnings(cmd, before.Variants[0].Set)
		df.printInputWarnings(cmd, after.Variants[0].Set)
	} else {
		warnBrokenMeshConfigs(cmd, after.Variants[0].Set)
	}
	df.files = []string{after.Name} // for the commands that reproduce the examples
	out.Before = before.Input
	out.After = after.Input
	out.undeployed = after.undeployed
	return out, nil
}

func (df *diffFlags) loadFileInput(cmd *cobra.Command, in *fileInput) (err error) {
	df.files = []string{in.Name}
	df.undeployed = in.undeployed
	df.omitInvalid = in.omitInvalid
	in.Variants, err = df.loadQuietly(cmd)
	return err
}

// leaveOutUndeployed adds to in.undeployed the files that only other refers to. It returns a
// line for the report, or "" if there are no more such files.
func (in *fileInput) leaveOutUndeployed(other *fileInput) string {
	more := slices.DeleteFunc(manifest.Undeployed(in.version(), other.version()),
		func(name string) bool { return slices.Contains(in.undeployed, name) })
	if len(more) == 0 {
		return ""
	}
	in.undeployed = append(in.undeployed, more...)
	there, _ := other.version().Counterpart(in.version(), more[0])
	return fmt.Sprintf("taken to be not deployed, because the reference in %s exists in only one input: %s",
		there.Referrer, strings.Join(more, ", "))
}

// loadCluster loads the cluster, and its variants after the files in args are applied.
func (df *diffFlags) loadCluster(cmd *cobra.Command, args []string) (out diffInput, err error) {
	df.addFileArgs(args)
	out.Before.Name = manifest.ClusterFile
	out.After.Name = df.files[0]
	// The files go first, because they decide which namespaces are read.
	if out.After.Variants, err = df.loadOverlays(cmd); err != nil {
		return out, err
	}
	live := df.inputFlags
	live.files = nil
	live.overlayName = ""
	if out.Before.Variants, err = live.loadQuietly(cmd); err != nil {
		return out, err
	}
	return out, nil
}
