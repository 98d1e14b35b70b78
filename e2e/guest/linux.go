package guest

import (
	"bytes"
	"encoding/binary"
	"os"
)

// unpackKernel extracts the ELF kernel from the bzImage at imagePath, and writes it to outputPath. qemu boots either
// form, but under emulation decompression takes as long as the rest of the boot. A bzImage that is not compressed with
// xz is copied unchanged.
func unpackKernel(imagePath, outputPath string) error {
	image, err := os.ReadFile(imagePath)
	if err != nil {
		return err
	}
	payload := payloadOf(image)
	if !bytes.HasPrefix(payload, []byte("\xfd7zXZ\x00")) {
		return os.WriteFile(outputPath, image, 0o644)
	}
	if err := os.WriteFile(outputPath+".xz", payload, 0o644); err != nil {
		return err
	}
	return Run("xz", "--decompress", outputPath+".xz")
}

// payloadOf returns the compressed kernel in a bzImage, without the size field that follows it, or nil if the header is
// invalid. See Documentation/arch/x86/boot.rst in Linux.
func payloadOf(image []byte) []byte {
	const setupSectors, payloadOffset, payloadLength = 0x1f1, 0x248, 0x24c
	if len(image) < payloadLength+4 {
		return nil
	}
	begin := (int(image[setupSectors])+1)*512 + int(binary.LittleEndian.Uint32(image[payloadOffset:]))
	end := begin + int(binary.LittleEndian.Uint32(image[payloadLength:])) - 4
	if end < begin || end > len(image) {
		return nil
	}
	return image[begin:end]
}

// dropSignature removes the signature marker from the end of a kernel module file, so that guests skip the
// verification, which takes longer than loading the module. apt has already verified the module's package.
func dropSignature(module string) error {
	data, err := os.ReadFile(module)
	if err != nil {
		return err
	}
	return os.Truncate(module, int64(len(bytes.TrimSuffix(data, []byte("~Module signature appended~\n")))))
}
