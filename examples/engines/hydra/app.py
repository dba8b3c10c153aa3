"""An ordinary Hydra application, which does not mention piecework."""

from pathlib import Path

import hydra
from hydra.core.hydra_config import HydraConfig


@hydra.main(version_base=None)
def main(config):
    if config.number is None:
        raise ValueError("input is missing")
    Path(HydraConfig.get().runtime.output_dir, "result.txt").write_text(f"{2 * config.number}\n")


if __name__ == "__main__":
    main()
