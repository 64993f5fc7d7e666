package runner

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	corev1 "k8s.io/api/core/v1"

	"golang.org/x/sys/unix"
)

// spec is a process to be started in a container.
type processSpec struct {
	root     string // the container's root folder
	argv     []string
	env      []string
	dir      string
	uid, gid uint32
	hostname string
}

// process is one that runs. Its output goes to a writer given at the start.
type process struct {
	cmd      *exec.Cmd
	done     chan struct{}
	exitCode int // exit code once done is closed; 128+n for signal n, as a shell says it
}

// start runs s in the sandbox and copies what it prints to out.
func (s processSpec) start(sandbox *Sandbox, stdin io.Reader, stdout, stderr io.Writer) (*process, error) {
	path, err := s.lookPath()
	if err != nil {
		return nil, err
	}
	cmd := &exec.Cmd{
		Path: path, Args: s.argv, Env: s.env, Dir: s.dir, Stdin: stdin,
		SysProcAttr: &syscall.SysProcAttr{
			Chroot:     s.root,
			Credential: &syscall.Credential{Uid: s.uid, Gid: s.gid},
			Setpgid:    true, // so that the whole group can be killed
		},
	}
	outPipe, outDone, err := s.outputPipe(stdout)
	if err != nil {
		return nil, err
	}
	errPipe, errDone, err := s.outputPipe(stderr)
	if err != nil {
		_ = outPipe.Close() // gives up; the reason is err
		return nil, err
	}
	cmd.Stdout, cmd.Stderr = outPipe, errPipe
	err = sandbox.Do(func() error { return withHostname(s.hostname, cmd.Start) })
	_ = outPipe.Close() // the process has its own copies
	_ = errPipe.Close()
	if err != nil {
		return nil, fmt.Errorf("starting %s: %w", strings.Join(s.argv, " "), err)
	}
	p := &process{cmd: cmd, done: make(chan struct{})}
	go func() {
		_ = cmd.Wait() // the state below says all that its error would
		if status, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
			p.exitCode = 128 + int(status.Signal())
		} else {
			p.exitCode = cmd.ProcessState.ExitCode()
		}
		p.kill() // children left behind would hold the output open
		<-outDone
		<-errDone
		close(p.done)
	}()
	return p, nil
}

// maxHostname is what Linux takes, and what a kubelet cuts the names of pods down to.
const maxHostname = 63

// named calls start while the current thread has a host name of its own, which the process that start makes keeps.
func withHostname(hostname string, start func() error) error {
	home, err := os.Open("/proc/thread-self/ns/uts")
	if err != nil {
		return err
	}
	defer func() { _ = home.Close() }() // read-only
	if err := unix.Unshare(unix.CLONE_NEWUTS); err != nil {
		return fmt.Errorf("making a namespace for the host name: %w", err)
	}
	err = unix.Sethostname([]byte(hostname[:min(len(hostname), maxHostname)]))
	if err == nil {
		err = start()
	}
	return errors.Join(err, unix.Setns(int(home.Fd()), unix.CLONE_NEWUTS))
}

// pipe returns the end that the process writes to. It belongs to the user of
// the process: programs such as Envoy open /dev/stdout, that is this pipe,
// anew, and that needs permission.
func (s processSpec) outputPipe(to io.Writer) (*os.File, <-chan struct{}, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	if err := w.Chown(int(s.uid), int(s.gid)); err != nil {
		return nil, nil, errors.Join(err, r.Close(), w.Close())
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = io.Copy(to, r) // a reader that has gone must not stop the process
		_, _ = io.Copy(io.Discard, r)
		_ = r.Close()
	}()
	return w, done, nil
}

// lookPath finds the program inside the root folder.
func (s processSpec) lookPath() (string, error) {
	name := s.argv[0]
	if strings.Contains(name, "/") {
		return name, nil
	}
	for _, kv := range s.env {
		list, ok := strings.CutPrefix(kv, "PATH=")
		if !ok {
			continue
		}
		for _, dir := range filepath.SplitList(list) {
			path := filepath.Join(dir, name)
			if info, err := os.Stat(filepath.Join(s.root, path)); err == nil && info.Mode()&0o111 != 0 {
				return path, nil
			}
		}
	}
	return "", fmt.Errorf("%s: executable file not found in $PATH", name)
}

// signal reaches the main process only, as a container runtime does it.
func (p *process) signal(s syscall.Signal) {
	_ = p.cmd.Process.Signal(s) // it may have gone: that is what done is for
}

// kill ends the process and its children.
func (p *process) kill() {
	_ = syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL) // as above
}

// user is whom the container runs as; root if nobody says otherwise.
func containerUser(pod *corev1.Pod, c *corev1.Container) (uid, gid uint32) {
	if s := pod.Spec.SecurityContext; s != nil {
		if s.RunAsUser != nil {
			uid = uint32(*s.RunAsUser)
		}
		if s.RunAsGroup != nil {
			gid = uint32(*s.RunAsGroup)
		}
	}
	if s := c.SecurityContext; s != nil {
		if s.RunAsUser != nil {
			uid = uint32(*s.RunAsUser)
		}
		if s.RunAsGroup != nil {
			gid = uint32(*s.RunAsGroup)
		}
	}
	return uid, gid
}
