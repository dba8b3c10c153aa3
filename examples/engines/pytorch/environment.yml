# The Linux wheels on PyPI need several gigabytes of CUDA libraries.
channels: [conda-forge]
dependencies: [python=3.12, pytorch-cpu=2.13.0, "libblas=*=*openblas", nomkl]
