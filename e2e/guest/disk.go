package guest

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// DiskSuite is the Debian release of guests that boot from a disk.
const DiskSuite = "trixie"

// DiskLinux holds the paths, on the host, of the Linux kernel files for a virtual machine that boots from a disk. These
// files support a network card, and an ext4 root file system on a virtio disk.
type DiskLinux struct {
	Kernel, Initrd string
	// Modules is the directory of kernel modules, which must be copied to /usr/lib/modules on the disk.
	Modules string
}

// diskInit is the initrd's /init. It mounts the disk and starts the init system on it.
const diskInit = `#!/busybox sh
/busybox mount -t devtmpfs dev /dev
/busybox insmod /virtio_blk.ko
/busybox mount -t ext4 -o noatime /dev/vda /root
exec /busybox switch_root /root /sbin/init
`

// NewDiskLinux returns the paths of Debian's cloud kernel, with an initrd and modules, for a virtual machine that boots
// from a disk. If the kernel is not cached yet, NewDiskLinux downloads it and writes a progress message to log.
func NewDiskLinux(log io.Writer) (DiskLinux, error) {
	linux := packageSet{
		suite: DiskSuite, packages: "linux-image-cloud-amd64,busybox-static",
		keep: kernelModules + `|/(overlay|autofs4|virtio_blk|virtio_net|net_failover)\.ko`,
	}
	name := fmt.Sprintf("kernel-disk-%.4x", sha256.Sum256([]byte(diskInit))) // the initrd is cached too
	dir, err := linux.cached(name, log, packDiskLinux)
	return DiskLinux{
		Kernel: filepath.Join(dir, kernelFile), Initrd: filepath.Join(dir, archiveFile),
		Modules: filepath.Join(dir, "modules"),
	}, err
}

// packDiskLinux is the packFunc for a virtual machine that boots from a disk. From the extracted Debian packages, it
// writes the kernel, a minimal initrd and the modules directory into the destination directory.
func packDiskLinux(p packageSet, unpacked, to string) error {
	if err := os.Symlink("usr/lib", filepath.Join(unpacked, "lib")); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	if err := packLinux(p, unpacked, to); err != nil {
		return err
	}
	drivers, _ := filepath.Glob(filepath.Join(unpacked, moduleDir, "*/kernel/drivers/block/virtio_blk.ko"))
	if len(drivers) != 1 {
		return errors.New("the kernel has no module virtio_blk")
	}
	var missing error
	err := writeArchive(to, func(a *archive) { // replaces the archive of all modules that packLinux wrote
		a.addDir("dev")
		a.addDir("root")
		a.addText("/init", unix.S_IFREG|0o755, diskInit)
		missing = errors.Join(a.addFile("/busybox", filepath.Join(unpacked, "usr/bin/busybox")),
			a.addFile("/virtio_blk.ko", drivers[0]))
	})
	return errors.Join(err, missing, os.Rename(filepath.Join(unpacked, moduleDir), filepath.Join(to, "modules")))
}

// UnpackPackages returns a cached directory with the extracted files of some Debian packages and their dependencies.
// The packages are given as a comma-separated list, and come from the release DiskSuite. The parameter name identifies
// the cache entry. If a download is needed, a progress message is written to log.
func UnpackPackages(name, packages string, log io.Writer) (string, error) {
	set := packageSet{suite: DiskSuite, packages: packages}
	dir, err := set.cached(name, log, func(_ packageSet, unpacked, to string) error {
		return os.Rename(unpacked, filepath.Join(to, "root"))
	})
	return filepath.Join(dir, "root"), err
}
