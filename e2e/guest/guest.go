// Package guest boots virtual machines (guests) whose kernel has the Open vSwitch datapath, and runs scenarios in them.
// Start with Backend, which runs scenarios, or with NewImage and Image.Boot, which run any program.
//
//	towtank run ──▶ Backend ──virtio port: files in, results out──▶ qemu: init.sh ──▶ towtank guest: Serve ──▶ netns
//
// A guest has no disk and no network. Its files come from three archives that Linux unpacks into memory: Debian's
// programs, the kernel modules, and Towtank's programs. The first two are cached (system.go).
package guest

import (
	_ "embed"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"towtank/e2e/machine/programs"
	"towtank/e2e/machine/space"
)

//go:embed init.sh
var initScript string

// Job describes the program that a guest runs after it boots.
type Job struct {
	// Program is the host path of the executable. It runs as root, in Dir if Dir is set.
	Program string
	Args    []string
	Dir     string
	Env     []string
	// Files are host files and directories to copy into the guest, at the same absolute paths.
	Files []string
}

// Image is the kernel and initrd from which guests boot. The initrd is a memfd, so no file is left behind even if this
// process is killed.
type Image struct {
	qemu, kernel string
	initrd       *os.File
}

// NewImage builds a boot image for a virtual machine that runs the given job. The System s selects the versions of
// Linux and Open vSwitch. NewImage downloads the Debian packages that are not cached, and writes a message to log for
// each download.
func NewImage(s System, job Job, log io.Writer) (*Image, error) {
	if runtime.GOARCH != "amd64" {
		return nil, fmt.Errorf("guests are amd64, and run the programs of this machine, which is %s", runtime.GOARCH)
	}
	if err := s.Check(); err != nil {
		return nil, err
	}
	qemu, err := findProgram("qemu-system-x86_64", "qemu-system-x86")
	if err != nil {
		return nil, err
	}
	root, err := rootsByOVSVersion[s.OpenVSwitch].cached("openvswitch-"+s.OpenVSwitch, log, packRoot)
	if err != nil {
		return nil, err
	}
	linux, err := kernelsByVersion[s.Linux].cached("kernel-"+s.Linux, log, packLinux)
	if err != nil {
		return nil, err
	}
	fd, err := unix.MemfdCreate("initrd", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("the guest's files: %w", err)
	}
	im := &Image{qemu: qemu, kernel: filepath.Join(linux, kernelFile), initrd: os.NewFile(uintptr(fd), "initrd")}
	if err := errors.Join(im.appendArchive(root), im.appendArchive(linux), job.pack(im.initrd)); err != nil {
		im.Close()
		return nil, err
	}
	return im, nil
}

// appendArchive appends the cpio archive in the cache directory dir to the initrd.
func (im *Image) appendArchive(dir string) error {
	f, err := os.Open(filepath.Join(dir, archiveFile))
	if err != nil {
		return fmt.Errorf("%w: remove %s", err, dir)
	}
	defer f.Close()
	_, err = io.Copy(im.initrd, f)
	return err
}

// Close frees the image.
func (im *Image) Close() { _ = im.initrd.Close() }

// programDir is the directory of Towtank's programs in a guest; see init.sh.
const programDir = "/towtank/"

// pack writes the job's cpio archive to w: the job's program and files, Towtank's programs, /init, and the script that
// starts the job.
func (j Job) pack(w io.Writer) error {
	dir, err := programs.Dir()
	if err != nil {
		return err
	}
	a := newArchive(w)
	inside := programDir + filepath.Base(j.Program)
	errs := []error{a.addFile(inside, j.Program)}
	for _, name := range programs.Names {
		errs = append(errs, a.addFile(programDir+name, filepath.Join(dir, name)))
	}
	const copies = "/host" // staging directory: the guest's mounts would hide files below /tmp or /run
	script := "set -e\n"
	for _, name := range j.Files {
		a.addTree(copies+name, name, func(string) bool { return true })
	}
	if len(j.Files) > 0 {
		script += "cp -r " + copies + "/* /\n"
	}
	if j.Dir != "" {
		script += fmt.Sprintf("mkdir -p %[1]s\ncd %[1]s\n", shellQuote(j.Dir))
	}
	script += "exec env " + shellQuote(j.Env...) + " " + shellQuote(inside) + " " + shellQuote(j.Args...) + "\n"
	a.addText(programDir+"job", unix.S_IFREG|0o644, script)
	a.addText("/etc/hosts", unix.S_IFREG|0o644, "127.0.0.1 localhost towtank\n")
	a.addText("/init", unix.S_IFREG|0o755, initScript)
	return errors.Join(append(errs, a.close())...)
}

// shellQuote quotes each word for a POSIX shell, and joins the words with spaces.
func shellQuote(words ...string) string {
	var out []string
	for _, w := range words {
		out = append(out, "'"+strings.ReplaceAll(w, "'", `'\''`)+"'")
	}
	return strings.Join(out, " ")
}

// Guest is a virtual machine that runs a job.
type Guest struct {
	// Port is connected to the job's standard input and output.
	Port    net.Conn
	qemu    *process
	console *space.Tail // also receives the job's standard error
}

// The qemu arguments without and with KVM. Without KVM, the guest's clock advances 1 ns for each instruction and skips
// idle time. Timeouts in the guest therefore do not depend on the speed of the emulation or on the host's load.
var (
	emulatedQEMUArgs = []string{"-accel", "tcg", "-icount", "shift=0,sleep=off", "-cpu", "qemu64,+rdrand", "-smp", "1"}
	kvmQEMUArgs      = []string{"-accel", "kvm", "-cpu", "host", "-smp", "2"}
)

// bootArgs is the kernel command line. It disables hardening and self-tests, which are slow and protect nothing here.
// Without address randomization, qemu can reuse its translated code when a program runs again.
const bootArgs = "console=ttyS0 panic=-1 quiet loglevel=3 mitigations=off nokaslr norandmaps " +
	"transparent_hugepage=never cryptomgr.notests init_on_alloc=0 random.trust_cpu=on rodata=off"

// emulatedBootArgs is added to the kernel command line without KVM. It skips timer calibration, which spins on PAUSE,
// the slowest instruction to emulate.
const emulatedBootArgs = " nolapic_timer no_timer_check tsc=reliable"

// hasKVM reports whether the CPU supports hardware virtualization and the current user can access /dev/kvm.
func hasKVM() bool {
	cpu, _ := os.ReadFile("/proc/cpuinfo")
	return regexp.MustCompile(`(?m)^flags.* (vmx|svm)\b`).Match(cpu) &&
		unix.Access("/dev/kvm", unix.R_OK|unix.W_OK) == nil
}

// Boot starts a guest, which runs until its job exits or Guest.Close is called.
func (im *Image) Boot() (*Guest, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	ours := os.NewFile(uintptr(pair[0]), "port")
	theirs := os.NewFile(uintptr(pair[1]), "port")
	defer ours.Close()
	defer theirs.Close()
	g := &Guest{console: &space.Tail{}}
	if g.Port, err = net.FileConn(ours); err != nil {
		return nil, err
	}
	c := exec.Command(im.qemu, "-m", "4096", "-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio",
		"-kernel", im.kernel, "-initrd", "/dev/fd/3",
		"-chardev", "socket,id=port,fd=4", "-device", "virtio-serial-pci,max_ports=2",
		"-device", "virtserialport,chardev=port,nr=1")
	if hasKVM() {
		c.Args = append(append(c.Args, kvmQEMUArgs...), "-append", bootArgs)
	} else {
		c.Args = append(append(c.Args, emulatedQEMUArgs...), "-append", bootArgs+emulatedBootArgs)
	}
	c.Stdout = g.console
	c.Stderr = g.console
	c.ExtraFiles = []*os.File{im.initrd, theirs}
	if g.qemu, err = startProcess(c); err != nil {
		return nil, errors.Join(err, g.Port.Close())
	}
	return g, nil
}

// Close kills the virtual machine, and closes g.Port, the connection to its job.
func (g *Guest) Close() {
	g.qemu.kill()
	_ = g.Port.Close()
}

// Console returns the last part of the combined output of the guest kernel, qemu and the job's standard error.
func (g *Guest) Console() string {
	return strings.TrimSpace(strings.ReplaceAll(g.console.String(), "\r", ""))
}

var exitStatus = regexp.MustCompile(`guest: exit status (\d+)`)

// Wait waits for the guest to stop, and returns the job's exit status. It returns an error if the guest stopped before
// the job finished.
func (g *Guest) Wait() (int, error) {
	<-g.qemu.exited
	m := exitStatus.FindStringSubmatch(g.Console())
	if m == nil {
		return 0, errors.Join(errors.New("the guest ended before its job"), g.qemu.err)
	}
	return strconv.Atoi(m[1])
}
