// A picture in an element that scrolls. The browser pans it for the wheel, a finger and the focus; this adds zooming,
// and dragging with the mouse.

const scaleRange = [0.05, 2.5];

// A press that moves further than this many pixels is a drag, and no click.
const dragDistance = 4;

export class Viewport {
  #frame;
  #picture = null;
  #size = { width: 1, height: 1 };
  #scale = 1;

  /** @param {HTMLElement} frame */
  constructor(frame) {
    this.#frame = frame;
    frame.addEventListener("wheel", (e) => {
      if (!e.ctrlKey && !e.metaKey) return; // a touchpad reports a pinch as the wheel with Ctrl
      e.preventDefault();
      this.zoom(Math.exp(-Math.max(-30, Math.min(30, e.deltaY)) / 120), { x: e.clientX, y: e.clientY });
    }, { passive: false });
    let press = null;
    frame.addEventListener("pointerdown", (e) => {
      const { scrollLeft, scrollTop } = frame;
      const drags = e.pointerType === "mouse" && e.button === 0;
      press = drags ? { x: e.clientX, y: e.clientY, scrollLeft, scrollTop, dragged: false } : null;
    });
    frame.addEventListener("pointermove", (e) => {
      if (!press || e.buttons !== 1) return;
      const [dx, dy] = [e.clientX - press.x, e.clientY - press.y];
      press.dragged ||= Math.hypot(dx, dy) > dragDistance;
      if (!press.dragged) return;
      frame.setPointerCapture(e.pointerId);
      frame.scrollTo(press.scrollLeft - dx, press.scrollTop - dy);
    });
    frame.addEventListener("click", (e) => {
      if (press?.dragged) e.stopImmediatePropagation();
      press = null;
    }, true);
  }

  /** @returns {import("./layout.js").Rectangle} */
  get room() {
    return { x: 0, y: 0, width: this.#frame.clientWidth, height: this.#frame.clientHeight };
  }

  /**
   * @param {SVGElement} picture
   * @param {{width: number, height: number}} size
   */
  show(picture, size) {
    this.#picture = picture;
    this.#size = size;
    this.#frame.replaceChildren(picture);
    this.#frame.scrollTo(0, 0);
  }

  /** @param {number} scale */
  setScale(scale) {
    this.#scale = Math.max(scaleRange[0], Math.min(scaleRange[1], scale));
    this.#picture?.setAttribute("width", Math.floor(this.#size.width * this.#scale));
    this.#picture?.setAttribute("height", Math.floor(this.#size.height * this.#scale));
  }

  /**
   * @param {number} factor
   * @param {import("./layout.js").Point} [fixed] the point of the window that stays in place; by default the middle
   */
  zoom(factor, fixed) {
    if (!this.#picture?.isConnected) return;
    const frame = this.#frame.getBoundingClientRect();
    const { x, y } = fixed ?? { x: frame.x + frame.width / 2, y: frame.y + frame.height / 2 };
    const before = this.#picture.getBoundingClientRect();
    this.setScale(this.#scale * factor);
    const after = this.#picture.getBoundingClientRect();
    this.#frame.scrollBy(after.x + (x - before.x) * after.width / before.width - x,
      after.y + (y - before.y) * after.height / before.height - y);
  }
}
