package ciguide

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A job runs one of the guide's jobs on a pull request. It returns the report that
// a reviewer gets, and whether the job passed.
type job func(pr *pullRequest) (report string, passed bool)

// istioVersion is the value of the CI variable ISTIO_VERSION.
const istioVersion = "1.32.2"

// readJobs returns the guide's jobs, by the kind of pipeline.
func readJobs(t *testing.T) map[string]job {
	guide := testutil.ReadFile(t, "../../../docs/guides/review-policies-in-ci.md")
	blocks := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(guide, 2)
	if len(blocks) != 2 {
		t.Fatalf("the guide has %d YAML blocks, want one for GitHub and one for GitLab", len(blocks))
	}
	var github struct {
		Jobs struct{ Policies gitHubJob }
	}
	var gitlab struct{ Policies gitLabJob }
	testutil.NoError(t, yaml.Unmarshal([]byte(blocks[0][1]), &github))
	testutil.NoError(t, yaml.Unmarshal([]byte(blocks[1][1]), &gitlab))
	return map[string]job{
		"GitHub":                     github.Jobs.Policies.run,
		"GitLab":                     gitlab.Policies.run,
		"GitLab with merged results": gitlab.Policies.runOnMergedResult,
	}
}

// isInstallation reports whether script fetches or builds the program.
func isInstallation(script string) bool {
	return strings.Contains(script, "GOWAYPOINT_REPO") || strings.HasPrefix(script, "go install")
}

type gitHubJob struct {
	Env   map[string]string
	Steps []struct {
		Run string
		Env map[string]string
	}
}

// ghStandIn saves the comment, whose file is the last argument.
const ghStandIn = `gh() { cp "${@: -1}" "$RUNNER_TEMP/comment"; }` + "\n"

func (j gitHubJob) run(pr *pullRequest) (report string, passed bool) {
	dir := pr.checkOut("merge")
	temp := pr.t.TempDir()
	expressions := strings.NewReplacer(
		"${{ github.event.pull_request.base.sha }}", pr.commitID("base"),
		"${{ github.event.pull_request.number }}", "1",
		"${{ vars.ISTIO_VERSION }}", istioVersion,
		"${{ join(github.event.pull_request.labels.*.name, ',') }}", strings.Join(pr.labels, ","),
	)
	passed = true
	for _, step := range j.Steps {
		if step.Run == "" || isInstallation(step.Run) {
			continue
		}
		env := []string{"RUNNER_TEMP=" + temp}
		for _, variables := range []map[string]string{j.Env, step.Env} {
			for name, value := range variables {
				env = append(env, name+"="+expressions.Replace(value))
			}
		}
		if passed = pr.runScript(dir, "set -e\n"+ghStandIn+step.Run, env); !passed {
			break
		}
	}
	return testutil.ReadFile(pr.t, filepath.Join(temp, "comment")), passed
}

type gitLabJob struct{ Script []string }

func (j gitLabJob) run(pr *pullRequest) (report string, passed bool) {
	return j.runOn(pr, "topic", "")
}

func (j gitLabJob) runOnMergedResult(pr *pullRequest) (report string, passed bool) {
	return j.runOn(pr, "merge", pr.commitID("main"))
}

func (j gitLabJob) runOn(pr *pullRequest, ref, targetCommit string) (report string, passed bool) {
	dir := pr.checkOut(ref)
	temp := pr.t.TempDir()
	script := "set -eo pipefail\n"
	for _, line := range j.Script {
		if !isInstallation(line) {
			script += strings.ReplaceAll(line, "/tmp/", temp+"/") + "\n"
		}
	}
	env := []string{
		"ISTIO_VERSION=" + istioVersion,
		"CI_MERGE_REQUEST_DIFF_BASE_SHA=" + pr.commitID("base"),
		"CI_MERGE_REQUEST_TARGET_BRANCH_SHA=" + targetCommit,
		"CI_MERGE_REQUEST_LABELS=" + strings.Join(pr.labels, ","),
	}
	passedFirst := pr.runScript(dir, script, env)
	// A Docker runner cleans and reuses the checkout, but each job gets a new /tmp.
	testutil.NoError(pr.t, os.RemoveAll(temp))
	testutil.NoError(pr.t, os.Mkdir(temp, 0o700))
	passed = pr.runScript(dir, "git clean -qffdx\n"+script, env)
	if passed != passedFirst {
		pr.t.Fatalf("the first job in a checkout passed: %t, but the second: %t", passedFirst, passed)
	}
	return testutil.ReadFile(pr.t, filepath.Join(dir, "diff.md")), passed
}

// A pullRequest is a Git repository with four refs: "topic" branched from "base", and
// "merge" merges it into "main", which may have moved since.
type pullRequest struct {
	t      *testing.T
	dir    string
	binDir string // has the waypoint binary
	labels []string
}

// newPullRequest commits the files in testdata/repository. The three scripts then edit
// the base, the pull request, and the branch that it is merged into.
func newPullRequest(t *testing.T, binDir, base, edit, meanwhile string) *pullRequest {
	pr := &pullRequest{t: t, dir: t.TempDir(), binDir: binDir}
	testutil.NoError(t, os.CopyFS(pr.dir, os.DirFS("testdata/repository")))
	script := strings.Join([]string{
		"set -e",
		`commit() { git add -A; git commit -q --allow-empty -m "$1"; }`,
		"git init -q -b main",
		"git config user.name test",
		"git config user.email test@example.com",
		base, "commit base", "git tag base",
		"git checkout -q -b topic", edit, "commit edit",
		"git checkout -q main", meanwhile, "commit other",
		"git checkout -q -b merge", "git merge -q --no-ff -m merge topic",
	}, "\n")
	if !pr.runScript(pr.dir, script, nil) {
		t.Fatal("failed to create the repository")
	}
	return pr
}

// checkOut returns a new clone with ref checked out.
func (pr *pullRequest) checkOut(ref string) (dir string) {
	dir = pr.t.TempDir()
	if !pr.runScript(dir, `git clone -q -b "$REF" "$ORIGIN" .`, []string{"REF=" + ref, "ORIGIN=" + pr.dir}) {
		pr.t.Fatalf("failed to check out %s", ref)
	}
	return dir
}

func (pr *pullRequest) commitID(ref string) string {
	out, err := exec.CommandContext(pr.t.Context(), "git", "-C", pr.dir, "rev-parse", ref).Output()
	testutil.NoError(pr.t, err)
	return strings.TrimSpace(string(out))
}

// runScript runs script with Bash in dir, and reports whether it succeeded.
func (pr *pullRequest) runScript(dir, script string, env []string) bool {
	cmd := exec.CommandContext(pr.t.Context(), "bash", "-c", script)
	cmd.Dir = dir
	cmd.Env = append(slices.Clip(env),
		"PATH="+pr.binDir+string(filepath.ListSeparator)+os.Getenv("PATH"),
		"HOME="+pr.t.TempDir()) // without the user's Git configuration
	cmd.Stdout = pr.t.Output()
	cmd.Stderr = cmd.Stdout
	err := cmd.Run()
	if _, exited := errors.AsType[*exec.ExitError](err); !exited {
		testutil.NoError(pr.t, err)
	}
	return err == nil
}
