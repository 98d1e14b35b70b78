image: agnhost:1
